//! Polls the status of each server independently, so that a suspended server delays no other query.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use protocol::messages::Status;
use shared_registers::ids::{Micros, ServerId};
use testing::processes::Cluster;
use testing::processes::clients::runtime;
use tokio::sync::oneshot;

use crate::log::now;

/// The interval between two queries to a server.
const EVERY: Duration = Duration::from_millis(50);
/// The timeout for a query.
const PATIENCE: Duration = Duration::from_millis(700);

/// When a server was asked, and what it answered.
pub(crate) type Answer = (Micros, Status);

/// The newest answer of every server.
pub(crate) struct Watch {
    answers: Arc<Mutex<Vec<Option<Answer>>>>,
    end: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    pub(crate) fn start(cluster: &Cluster) -> Watch {
        let answers = Arc::new(Mutex::new(vec![None; cluster.n()]));
        let (end, ended) = oneshot::channel();
        let description = Arc::new(cluster.description.clone());
        let keys = Arc::new(cluster.folder.operator_keys());
        let known = answers.clone();
        let thread = thread::spawn(move || {
            runtime().block_on(async move {
                for server in ServerId::all(description.n()) {
                    let (description, keys, known) =
                        (description.clone(), keys.clone(), known.clone());
                    tokio::spawn(async move {
                        loop {
                            let asked = now();
                            let said =
                                client::admin::query_server(&description, &keys, server, PATIENCE)
                                    .await;
                            if let Ok(status) = said {
                                known.lock().unwrap()[server.index()] = Some((asked, status));
                            }
                            tokio::time::sleep(EVERY).await;
                        }
                    });
                }
                // The tasks end with the runtime.
                let _ = ended.await;
            });
        });
        Watch { answers, end: Some(end), thread: Some(thread) }
    }

    pub(crate) fn answers(&self) -> Vec<Option<Answer>> {
        self.answers.lock().unwrap().clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.end.take();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
