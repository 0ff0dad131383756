use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Barrier;

use futures_util::FutureExt;

use super::*;
use crate::limits::WAITING_PASSWORDS;

type Login<'a> = Pin<Box<dyn Future<Output = Result<Verdict>> + 'a>>;

/// The checks of one user, whose password is "good".
struct Desk {
    passwords: Passwords,
    stored: Bytes,
    remembered: Remembered,
}

fn at(host: u16) -> Source {
    IpAddr::from([10, 0, (host >> 8) as u8, host as u8]).into()
}

impl Desk {
    fn new() -> Desk {
        let stored = hash(b"good", 4).unwrap();
        Desk { passwords: Passwords::new(4), stored, remembered: Remembered::default() }
    }

    fn log_in(&self, host: u16, password: &str) -> Login<'_> {
        let password = password.to_owned();
        Box::pin(async move {
            let attempt = Attempt {
                mac: blake3::hash(password.as_bytes()),
                password: &password,
                stored: self.stored.clone(),
                remembered: self.remembered.clone(),
            };
            self.passwords.verify(at(host), attempt).await
        })
    }

    /// A login that has to wait for its check.
    fn begin(&self, host: u16, password: &str) -> Login<'_> {
        let mut login = self.log_in(host, password);
        assert!(login.as_mut().now_or_never().is_none());
        login
    }

    /// Keeps all threads busy until the caller waits at the barrier.
    fn block(&self) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(BCRYPT_THREADS + 1));
        for barrier in vec![barrier.clone(); BCRYPT_THREADS] {
            let job = Box::new(move || (0..2).for_each(|_| _ = barrier.wait()));
            self.passwords.admit(at(0)).unwrap().push(job);
        }
        barrier.wait();
        barrier
    }

    /// The runs of bcrypt, once all jobs of this host have run.
    fn hashes_after(&self, host: u16) -> u64 {
        let barrier = Arc::new(Barrier::new(BCRYPT_THREADS + 1));
        for barrier in vec![barrier.clone(); BCRYPT_THREADS] {
            self.passwords.admit(at(host)).unwrap().push(Box::new(move || _ = barrier.wait()));
        }
        barrier.wait();
        self.passwords.hashes.get()
    }
}

#[tokio::test]
async fn a9_equal_logins_share_a_check_and_each_guess_has_its_own() {
    let desk = Desk::new();
    let released = desk.block();
    // The first caller of a check may give up. If all do, it does not run.
    drop(["good", "abandoned"].map(|password| desk.begin(1, password)));
    let all = ["good", "bad", "worse"].repeat(4000).into_iter().zip(1..);
    let logins = Vec::from_iter(all.map(|(password, host)| (password, desk.begin(host, password))));
    released.wait();
    for (password, login) in logins {
        assert_eq!(login.await.is_ok(), password == "good");
    }
    assert_eq!(desk.hashes_after(1), 3);
    assert!(WRONG_PASSWORD.is(&desk.log_in(1, "bad").await.unwrap_err()));
    assert!(desk.log_in(1, "good").await.unwrap() == Verdict::Remembered);
    assert_eq!(desk.passwords.hashes.get(), 4);
}

#[tokio::test]
async fn a13_a_guess_that_the_memory_has_ruled_out_costs_a_hash_even_if_nobody_waits() {
    for (canary, hashes) in [(None, 11), (Some(Canary::SkipsAbandonedGuesses), 1)] {
        let mut desk = Desk::new();
        desk.passwords.canary = canary;
        desk.log_in(1, "good").await.unwrap();
        let released = desk.block();
        (0..10).for_each(|guess| drop(desk.begin(1, &guess.to_string())));
        released.wait();
        assert_eq!(desk.hashes_after(1), hashes);
    }
}

#[tokio::test]
async fn a13_a_full_line_refuses_the_right_password_too_but_only_at_its_address() {
    let mut desk = Desk::new();
    desk.log_in(1, "good").await.unwrap();
    let released = desk.block();
    (0..WAITING_PASSWORDS).for_each(|guess| drop(desk.begin(1, &guess.to_string())));
    for password in ["good", "0", "new"] {
        assert!(TOO_MANY_REQUESTS.is(&desk.log_in(1, password).await.unwrap_err()));
    }
    desk.passwords.canary = Some(Canary::ComparesWithoutRoom);
    assert!(desk.log_in(1, "good").await.is_ok(), "the canary survived");
    desk.passwords.canary = None;
    assert!(TOO_MANY_REQUESTS.is(&desk.passwords.hash(at(1), "new").await.unwrap_err()));
    assert!(desk.log_in(2, "good").await.unwrap() == Verdict::Remembered);
    let other = desk.begin(2, "new");
    released.wait();
    assert!(WRONG_PASSWORD.is(&other.await.unwrap_err()));
}

#[tokio::test]
async fn only_the_right_password_passes() {
    let mut desk = Desk::new();
    desk.stored = desk.passwords.hash(at(1), "pä\0ss").await.unwrap();
    assert!(desk.stored.starts_with(b"$2a$04$"));
    assert!(desk.log_in(1, "pä\0ss").await.unwrap() == Verdict::Hashed);
    assert!(WRONG_PASSWORD.is(&desk.log_in(1, "pä").await.unwrap_err()));
    for unusable in ["", "$2a$", &format!("$2a$31${}", ".".repeat(53))] {
        desk.stored = unusable.to_owned().into();
        assert!(WRONG_PASSWORD.is(&desk.log_in(1, "").await.unwrap_err()));
    }
    assert!(desk.passwords.hash(at(1), &"x".repeat(72)).await.is_ok());
    assert!(LONG_PASSWORD.is(&desk.passwords.hash(at(1), &"x".repeat(73)).await.unwrap_err()));
}
