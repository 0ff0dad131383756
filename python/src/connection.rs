//! The connection to the coordination service, and the requests that concern whole spaces.

use std::path::PathBuf;

use coordination_client::{Config, Coordination};
use pyo3::prelude::*;

use crate::call::Call;
use crate::error::{Failure, Result};
use crate::reply::{SpaceInfo, SpaceOptions, convert_all};
use crate::request::duration;
use crate::runtime::{Owned, runtime};
use crate::space::Space;

#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Connection(Owned<Coordination>);

#[pymethods]
impl Connection {
    #[new]
    fn new(dir: PathBuf, client: Option<u32>, timeout: f64) -> Result<Connection> {
        let config = Config::load(dir, client)?.deadline(duration(timeout));
        let _context = runtime()?.enter();
        Ok(Connection(Owned::new(Coordination::with_config(config)?)))
    }

    fn client_id(&self) -> Result<u32> {
        self.0.with(|service| service.client_id())
    }

    fn space(&self, name: String) -> Result<Space> {
        self.0.with(|service| Space(Owned::new(service.space_unchecked(&name))))
    }

    /// The result says whether the space has got a new key.
    fn create_space(&self, name: String, options: SpaceOptions, plain: bool) -> Result<Call> {
        let (service, options) = (self.0.get()?, options.into());
        Ok(Call::new(async move {
            if plain {
                service.create_plain_space(&name, options).await?;
                return Ok(false);
            }
            service.create_space(&name, options).await?;
            Ok(service.makes_space_keys())
        }))
    }

    fn delete_space(&self, name: String) -> Result<Call> {
        let service = self.0.get()?;
        Ok(Call::new(async move { Ok(service.delete_space(&name).await?) }))
    }

    fn spaces(&self) -> Result<Call> {
        let service = self.0.get()?;
        Ok(Call::new(async move { Ok(convert_all::<_, SpaceInfo>(service.spaces().await?)) }))
    }

    /// Closing goes on if the call is cancelled, and a later call waits for it again.
    fn close(&self) -> Call {
        let service = self.0.get().ok();
        Call::new(async move {
            let Some(service) = service else { return Ok(()) };
            let closing = tokio::spawn(async move { service.close().await });
            closing.await.map_err(|error| Failure::new("Error", error))
        })
    }
}
