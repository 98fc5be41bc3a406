//! Checks and hashes passwords, on one low-priority thread behind a bounded queue. New hashes are Argon2id.
//!
//! A login is identified by a keyed MAC of the name, the password and the stored hash, so a password change invalidates
//! everything that is cached about the old password. The first of these steps that applies decides:
//!
//! 1. The connection has already passed with this MAC, or the MAC is known to be wrong: answer at once.
//! 2. The same login is being hashed: wait for that hash.
//! 3. The source has its share of the queue, and is not guessing: wait for a place, then start again.
//! 4. The source has used up its attempts: refuse, even the right password. Otherwise step 5 would test guesses at any
//!    rate.
//! 5. The role has already passed with this MAC: accept.
//! 6. Queue a hash, or refuse if there is no place.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;
use trefoil_meta::metadata::PasswordHash;
use trefoil_model::Instant;
use trefoil_model::pacing::{Rate, RateLimiter};

use super::{Denial, Secret, imported};
use crate::priority::{Behind, step_back};
use crate::{clock, metrics};

/// The cost of new hashes, as OWASP recommends it.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;

/// The limits on hashes that are queued or running: in total, and for one source.
const QUEUED_MAX: usize = 256;
const QUEUED_PER_SOURCE_MAX: usize = 8;

/// The limits on callers that wait for a place in the queue: their number, and the time that each waits.
const WAITING_MAX: usize = 4_096;
const WAIT_MAX: Duration = Duration::from_secs(20);

/// A source that reaches this rate of distinct wrong passwords, 4 a minute, is guessing.
const MISTAKES: Rate = Rate { burst: 4, interval_us: 15_000_000 };

/// Distinct wrong passwords and own password changes of one source: 20 at once, then 5 per second.
const ATTEMPTS: Rate = Rate { burst: 20, interval_us: 200_000 };

/// Most entries of each cache. A full cache is emptied.
const CACHED_MAX: usize = 16_384;

type Mac = [u8; 32];
type Job = Box<dyn FnOnce() + Send>;

/// An IPv4 address or an IPv6 /64 network; `None` if the transport has no addresses.
type Source = Option<IpAddr>;

/// The password checker of a node.
pub(super) struct Passwords {
    key: hmac::Key,
    /// Stands in for a missing hash, so that an unknown user takes as long as a wrong password.
    decoy: PasswordHash,
    state: Arc<Mutex<State>>,
    waiting: Semaphore,
    /// The thread starts with the first job.
    jobs: LazyLock<mpsc::Sender<Job>>,
}

#[derive(Default)]
struct State {
    by_connection: HashMap<SocketAddr, Mac>,
    by_role: HashMap<String, Mac>,
    /// A client that retries an outdated password must not use up the attempts of its host.
    wrong: HashSet<Mac>,
    queued: Vec<Queued>,
    attempts: HashMap<Source, RateLimiter>,
    mistakes: HashMap<Source, RateLimiter>,
}

struct Queued {
    mac: Mac,
    source: Source,
    is_right: watch::Receiver<bool>,
}

/// A place in the queue. Dropping it frees the place and wakes the callers that wait for the verdict.
struct Place {
    state: Arc<Mutex<State>>,
    mac: Mac,
    is_right: watch::Sender<bool>,
}

impl Passwords {
    pub(super) fn new() -> Passwords {
        Passwords {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            decoy: PasswordHash { digest: rand::random(), ..salted() },
            state: Arc::default(),
            waiting: Semaphore::new(WAITING_MAX),
            jobs: LazyLock::new(start_thread),
        }
    }

    /// Whether `password` matches `stored`, the hash of `role`.
    pub(super) async fn verify(
        &self,
        connection: Option<SocketAddr>,
        role: &str,
        password: Secret,
        stored: Option<&PasswordHash>,
    ) -> Result<bool, Denial> {
        let stored = stored.unwrap_or(&self.decoy);
        let mac = self.mac(role, &password, stored);
        let source = source(connection);
        let is_same = |known: Option<&Mac>| known.is_some_and(|known| known.ct_eq(&mac).into());

        let mut since = None;
        let (mut verdict, place) = loop {
            let ahead = {
                let mut state = self.state.lock();
                if is_same(connection.and_then(|connection| state.by_connection.get(&connection))) {
                    return Ok(true);
                }
                if state.wrong.contains(&mac) {
                    return Ok(false);
                }
                if let Some(queued) = state.queued.iter().find(|queued| is_same(Some(&queued.mac))) {
                    break (queued.is_right.clone(), None);
                }

                let Some(ahead) = state.ahead_of(source) else {
                    state.attempt(source)?;
                    if is_same(state.by_role.get(role)) {
                        state.refund(source);
                        state.remember(connection, mac);
                        return Ok(true);
                    }
                    let place = self.enqueue(&mut state, mac, source)?;
                    break (place.is_right.subscribe(), Some(place));
                };
                ahead
            };
            self.wait_for(ahead, *since.get_or_insert_with(clock::now)).await?;
        };

        if let Some(place) = place {
            let role = role.to_owned();
            let stored = stored.clone();
            self.run(move || {
                if let Some(is_right) = is_match(&password, &stored) {
                    place.decide(role, source, is_right);
                }
            });
        }

        verdict.changed().await.map_err(|_| Denial::Throttled)?;
        let is_right = *verdict.borrow();
        if is_right {
            self.state.lock().remember(connection, mac);
        }
        Ok(is_right)
    }

    /// Hashes a new password, or returns `present` if that is its Argon2id hash: logins last as long as their hash.
    /// With `is_attempt` it counts against the source's rate limit, and does not wait for a place.
    pub(super) async fn hash(
        &self,
        connection: Option<SocketAddr>,
        password: Secret,
        present: Option<PasswordHash>,
        is_attempt: bool,
    ) -> Result<PasswordHash, Denial> {
        let source = source(connection);
        let since = clock::now();
        let place = loop {
            let ahead = {
                let mut state = self.state.lock();
                if is_attempt {
                    state.attempt(source)?;
                }
                match state.ahead_of(source) {
                    Some(ahead) if !is_attempt => ahead,
                    _ => break self.enqueue(&mut state, rand::random(), source)?,
                }
            };
            self.wait_for(ahead, since).await?;
        };

        let present = present.filter(|present| !present.is_bcrypt());
        let (sender, receiver) = oneshot::channel();
        self.run(move || {
            let hash = present.filter(|present| is_match(&password, present) == Some(true)).or_else(|| {
                let salted = salted();
                digest(&password, &salted).map(|digest| PasswordHash { digest, ..salted })
            });
            drop(place);
            // The caller may have left.
            let _ = sender.send(hash);
        });

        receiver.await.ok().flatten().ok_or(Denial::Throttled)
    }

    /// Waits until a hash has left the queue, for a caller that began to wait at `since`.
    async fn wait_for(&self, mut ahead: watch::Receiver<bool>, since: Instant) -> Result<(), Denial> {
        let _waiting = self.waiting.try_acquire().map_err(|_| Denial::Throttled)?;
        let left = WAIT_MAX.saturating_sub(Duration::from_micros(clock::now().since_us(since)));
        timeout(left, async { while ahead.changed().await.is_ok() {} }).await.map_err(|_| Denial::Throttled)
    }

    fn mac(&self, role: &str, password: &Secret, stored: &PasswordHash) -> Mac {
        let mut context = hmac::Context::with_key(&self.key);
        for part in [&stored.salt[..], &stored.digest, &stored.passes.to_le_bytes()] {
            context.update(part);
        }
        for part in [&(role.len() as u64).to_le_bytes()[..], role.as_bytes(), password.expose()] {
            context.update(part);
        }

        let mut mac = Mac::default();
        mac.copy_from_slice(context.sign().as_ref());
        mac
    }

    fn enqueue(&self, state: &mut State, mac: Mac, source: Source) -> Result<Place, Denial> {
        let of_source = state.queued.iter().filter(|queued| queued.source == source).count();
        if state.queued.len() >= QUEUED_MAX || of_source >= QUEUED_PER_SOURCE_MAX {
            return Err(Denial::Throttled);
        }

        let (sender, is_right) = watch::channel(false);
        state.queued.push(Queued { mac, source, is_right });
        Ok(Place { state: self.state.clone(), mac, is_right: sender })
    }

    fn run(&self, job: impl FnOnce() + Send + 'static) {
        // Without a thread the job is dropped, which its caller reports.
        let _ = self.jobs.send(Box::new(job));
    }
}

impl State {
    /// The verdict channel of the oldest queued hash of `source`, if the source has used its share of the queue and is
    /// not guessing.
    fn ahead_of(&self, source: Source) -> Option<watch::Receiver<bool>> {
        let oldest =
            self.queued.iter().rev().filter(|queued| queued.source == source).nth(QUEUED_PER_SOURCE_MAX - 1)?;
        (!self.is_guessing(source)).then(|| oldest.is_right.clone())
    }

    fn is_guessing(&self, source: Source) -> bool {
        self.mistakes.get(&source).is_some_and(|usage| !usage.has_room(MISTAKES, clock::now()))
    }

    /// Counts an attempt of `source`, unless it has made too many.
    fn attempt(&mut self, source: Source) -> Result<(), Denial> {
        let now = clock::now();
        if self.attempts.len() >= CACHED_MAX && !self.attempts.contains_key(&source) {
            self.attempts.retain(|_, usage| usage.paid_at() > now);
            if self.attempts.len() >= CACHED_MAX {
                return Err(Denial::Throttled);
            }
        }

        let usage = self.attempts.entry(source).or_default();
        if !usage.has_room(ATTEMPTS, now) {
            return Err(Denial::Throttled);
        }
        usage.add(ATTEMPTS, now);
        Ok(())
    }

    fn refund(&mut self, source: Source) {
        self.attempts.entry(source).and_modify(|usage| usage.refund(ATTEMPTS));
    }

    fn remember(&mut self, connection: Option<SocketAddr>, mac: Mac) {
        if self.by_connection.len() >= CACHED_MAX {
            self.by_connection.clear();
        }
        self.by_connection.extend(connection.map(|connection| (connection, mac)));
    }
}

impl Place {
    fn decide(self, role: String, source: Source, is_right: bool) {
        let mut state = self.state.lock();
        if state.by_role.len() >= CACHED_MAX {
            state.by_role.clear();
        }
        if state.wrong.len() >= CACHED_MAX {
            state.wrong.clear();
            state.mistakes.clear();
        }

        if is_right {
            state.by_role.insert(role, self.mac);
            state.refund(source);
        } else {
            state.wrong.insert(self.mac);
            if !state.is_guessing(source) {
                state.mistakes.entry(source).or_default().add(MISTAKES, clock::now());
            }
        }

        drop(state);
        self.is_right.send_replace(is_right);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.state.lock().queued.retain(|queued| !bool::from(queued.mac.ct_eq(&self.mac)));
    }
}

fn start_thread() -> mpsc::Sender<Job> {
    let (sender, jobs) = mpsc::channel::<Job>();
    let started = std::thread::Builder::new().name("passwords".to_owned()).spawn(move || {
        step_back(Behind::Short);
        for job in jobs {
            job();
        }
    });
    if let Err(error) = started {
        tracing::error!(%error, "cannot start the thread that checks passwords; restart the node");
    }
    sender
}

/// The parameters of a new hash, without its digest.
fn salted() -> PasswordHash {
    PasswordHash { memory_kib: MEMORY_KIB, passes: PASSES, salt: rand::random(), digest: [0; 32] }
}

/// The digest of `password` under the salt and cost of `hash`; `None` if there is no memory for it.
fn digest(password: &Secret, hash: &PasswordHash) -> Option<[u8; 32]> {
    metrics::auth::password_hashed();
    if hash.is_bcrypt() {
        return imported::digest(password.expose(), hash);
    }

    let mut digest = [0; 32];
    let params = Params::new(hash.memory_kib, hash.passes, 1, Some(digest.len())).ok()?;
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon2.hash_password_into(password.expose(), &hash.salt, &mut digest).ok()?;
    Some(digest)
}

fn is_match(password: &Secret, hash: &PasswordHash) -> Option<bool> {
    digest(password, hash).map(|digest| digest.ct_eq(&hash.digest).into())
}

fn source(connection: Option<SocketAddr>) -> Source {
    Some(match connection?.ip().to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        address => address,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::FutureExt;
    use futures_util::future::{join_all, maybe_done};

    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::new_password(text.to_owned()).unwrap()
    }

    fn from(host: u8, port: u16) -> Option<SocketAddr> {
        Some(([10, 0, 0, host], port).into())
    }

    fn cheap_hash(text: &str) -> PasswordHash {
        let salted = PasswordHash { memory_kib: 8, passes: 1, ..salted() };
        PasswordHash { digest: digest(&secret(text), &salted).unwrap(), ..salted }
    }

    /// Occupies the thread until the sender is dropped.
    fn stall(passwords: &Passwords) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel();
        passwords.run(move || while released.recv().is_ok() {});
        release
    }

    #[tokio::test]
    async fn equal_logins_share_a_hash_and_are_cached_until_the_password_changes() {
        let passwords = Passwords::new();
        let stored = passwords.hash(None, secret("the right one"), None, false).await.unwrap();
        let login = |port, text, stored| passwords.verify(from(1, port), "app", secret(text), Some(stored));
        let stalled = stall(&passwords);
        let mut logins: Vec<_> = (0..100).map(|port| login(port, "the right one", &stored).boxed()).collect();
        assert!(logins.iter_mut().all(|login| login.now_or_never().is_none()));
        assert_eq!(passwords.state.lock().queued.len(), 1);
        drop(stalled);
        assert!(join_all(logins).await.into_iter().all(|verdict| verdict == Ok(true)));
        assert_eq!(login(0, "a wrong one", &stored).await, Ok(false));
        let changed = passwords.hash(None, secret("the new one"), None, false).await.unwrap();

        let stalled = stall(&passwords);
        for _ in 0..100 {
            assert_eq!(login(1_000, "the right one", &stored).now_or_never(), Some(Ok(true)));
            assert_eq!(login(0, "a wrong one", &stored).now_or_never(), Some(Ok(false)));
        }
        drop(stalled);
        assert_eq!(login(0, "the right one", &changed).await, Ok(false));
    }

    #[tokio::test]
    async fn setting_the_password_of_an_imported_hash_gives_argon2id() {
        let salted = PasswordHash::bcrypt(4, [1; 16], [0; 23]).unwrap();
        let present = PasswordHash { digest: digest(&secret("cassandra"), &salted).unwrap(), ..salted };

        let changed = Passwords::new().hash(None, secret("cassandra"), Some(present), false).await.unwrap();
        assert_eq!(changed.memory_kib, MEMORY_KIB);
    }

    #[tokio::test]
    async fn the_queue_is_bounded_for_each_source_and_for_all() {
        let passwords = Passwords::new();
        let _stalled = stall(&passwords);
        let stored = cheap_hash("the right one");
        let guess = |host: u8, number: usize| {
            let guess = secret(&format!("guess {host} {number}"));
            passwords.verify(from(host, 1), "app", guess, Some(&stored)).now_or_never()
        };
        for host in 0..32 {
            assert!((0..10).all(|number| guess(host, number).is_none()));
            assert_eq!(passwords.state.lock().queued.len(), 8 * (usize::from(host) + 1));
        }
        assert_eq!(guess(32, 0), Some(Err(Denial::Throttled)));
        passwords.waiting.forget_permits(WAITING_MAX);
        assert_eq!(guess(0, 10), Some(Err(Denial::Throttled)));
    }

    #[tokio::test]
    async fn many_roles_of_one_source_wait_their_turn_but_guesses_are_refused() {
        let (passwords, stored) = (Passwords::new(), cheap_hash("the right one"));
        let roles: Vec<String> = (0..240).map(|number| format!("role{number}")).collect();
        let at_once = async |host: u8, wrong: usize| {
            let stalled = stall(&passwords);
            let text = |number| secret(if number < wrong { "a wrong one" } else { "the right one" });
            let login = |number: usize| passwords.verify(from(host, 1), &roles[number], text(number), Some(&stored));
            let mut logins: Vec<_> = (0..roles.len()).map(|number| Box::pin(maybe_done(login(number)))).collect();
            logins.iter_mut().for_each(|login| _ = login.now_or_never());
            drop(stalled);
            join_all(&mut logins).await;
            logins.iter_mut().map(|login| login.as_mut().take_output().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(at_once(1, 3).await, (0..240).map(|number| Ok(number >= 3)).collect::<Vec<_>>());
        let started = clock::now();
        let checked = at_once(2, 240).await.into_iter().filter(|verdict| *verdict != Err(Denial::Throttled)).count();
        let allowed = 3 + ATTEMPTS.burst + clock::now().since_us(started) / ATTEMPTS.interval_us;
        assert!(checked as u64 <= allowed, "{checked} guesses were answered");
    }

    #[tokio::test]
    async fn a_throttled_source_cannot_test_guesses_against_the_cache() {
        let passwords = Passwords::new();
        let stored = passwords.hash(None, secret("the right one"), None, false).await.unwrap();
        let login = |connection| passwords.verify(connection, "app", secret("the right one"), Some(&stored));
        assert_eq!(login(from(1, 1)).await, Ok(true));
        // The verdict is sent just before its hash leaves the queue, and a queued hash is shared.
        while !passwords.state.lock().queued.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut exhausted = RateLimiter::default();
        (0..10_000).for_each(|_| exhausted.add(ATTEMPTS, clock::now()));
        passwords.state.lock().attempts.insert(source(from(1, 1)), exhausted);
        assert_eq!(login(from(1, 2)).await, Err(Denial::Throttled));
        assert_eq!(login(from(1, 1)).await, Ok(true), "an established connection goes on");
        assert_eq!(login(from(2, 1)).await, Ok(true), "other hosts are not affected");
    }

    #[test]
    fn an_ipv6_network_is_one_source() {
        let of = |address: &str| source(address.parse().ok());
        assert_eq!(of("[2001:db8::1]:1"), of("[2001:db8::2:3]:2"));
        assert_ne!(of("[2001:db8::1]:1"), of("[2001:db8:0:1::1]:1"));
        assert_eq!(of("[::ffff:10.0.0.1]:1"), of("10.0.0.1:2"));
    }
}
