//! The Rust blocks of docs/reference/coordination-library.md in release 0.7.0.

mod greeting {
    use coordination_client::{Coordination, Result, key};

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<()> {
        let coordination = Coordination::connect("cluster", None)?;
        let space = coordination.space("default").await?;
        space.put(key!["greeting"], "hello").await?;
        println!("{:?}", space.get(key!["greeting"]).await?);
        coordination.close().await;
        Ok(())
    }
}

mod entries {
    use coordination_client::{batch::*, calls::Position, *};

    async fn entries(space: &Space) -> Result<()> {
        let written = space.put(key!["user", 7], "Ada").await?;
        let last_ten = space.list(pattern!["user", any]).backwards().limit(10).await?;

        // All pages are of one revision.
        let mut pages = space.list(Range::ALL).at(written.revision);
        while let Some(page) = pages.next_page().await? {
            println!("{} entries", page.entries.len());
        }

        // Compare and swap.
        let unchanged =
            Test::new(key!["user", 7], Compare::Equal, Subject::Changed(written.revision));
        let swap = Batch::default().when(unchanged).then(Put::new(key!["user", 7], "Grace"));
        let swapped = space.batch(swap).await?.outcome.passed;

        let history = space.changes(Range::ALL, Position::after(written.revision), true).await?;
        space.forget(history.complete()).await
    }
}

mod locks {
    use coordination_client::{batch::Put, *};

    async fn nightly(space: &Space, backup: impl Future<Output = ()>) -> Result<()> {
        let lock = space.lock("nightly").await?;
        println!("fencing token {}", lock.token());
        tokio::select! {
            () = backup => {}
            why = lock.lost() => return Err(why),
        }
        // This write happens only while the lock is held.
        space
            .batch(Batch::default().when(lock.test()).then(Put::new(key!["backup"], "done")))
            .await?;
        lock.release().await
    }
}

mod leases {
    use coordination_client::*;

    async fn membership(space: &Space) -> Result<()> {
        let lease = space.lease(None).await?;
        space.put(key!["member", "web-1"], "10.0.0.7").lease(&lease).await?;
        let mut members = space.watch(pattern!["member", any]).await?;
        loop {
            let change = tokio::select! {
                change = members.next() => change?,
                why = lease.lost() => return Err(why),
            };
            println!(
                "{} {}",
                change.key,
                if change.new.is_some() { "is here" } else { "has left" }
            );
        }
    }
}

mod waiting {
    use coordination_client::{batch::*, *};
    use std::time::Duration;

    async fn waiting(space: &Space) -> Result<()> {
        // A barrier for three.
        let three = Test::new(pattern!["ready", any], Compare::Greater, Subject::Count(2));
        space.wait(Batch::default().when(three)).await?;

        let tuples = space.tuples();
        tuples.out(key!["task", 42]).await?;
        let task = tuples.in_(pattern!["task", any]).timeout(Duration::from_secs(5)).await?;
        Ok(())
    }
}

mod secrets {
    use coordination_client::{admin::*, *};

    async fn store(client_0: &Coordination, password: String) -> Result<()> {
        let space = client_0.space("billing").await?;
        // Release 0.7.0 called `set_options` here. This is the step that the changelog gives.
        let mut change = SpaceChange::default();
        change.read = RightChange::Set(Who::only([0, 4, 5]));
        space.change(change).await?;
        space.put(key!["db-password"], secret(password)).readers(&[4, 5]).await?;
        if let Some(password) = space.get_secret(key!["db-password"]).await? {
            println!("{} bytes", password.expose().len());
        }
        Ok(())
    }
}
