//! Tests of login rate limits and the password cache. Their clock is paused, so that slow hashes cause no timeout.

use std::collections::BTreeSet;

use domain::Revision;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::*;

/// A verifier that compares plaintext passwords, so that tests are fast.
struct Fixture {
    passwords: Arc<PasswordVerifier>,
    /// The stored hash used in each comparison.
    compared: Arc<Mutex<Vec<String>>>,
    ben: Principal,
}

impl Fixture {
    fn new() -> Fixture {
        let compared = Arc::<Mutex<Vec<String>>>::default();
        let recorded = compared.clone();
        let compare: Compare = Box::new(move |stored, secret| {
            recorded.lock().push(stored.0.to_owned());
            stored.0 == secret
        });
        let ben = Principal {
            sso: None,
            team_groups: Vec::new(),
            is_disabled: false,
            previous_secret: None,
            name: "ben".to_owned(),
            credential: "right".to_owned(),
            groups: BTreeSet::new(),
            expires_ms: None,
            generation: Revision(1),
            actor: String::new(),
        };
        Fixture { passwords: Arc::new(PasswordVerifier { compare, ..PasswordVerifier::default() }), compared, ben }
    }

    async fn login(&self, name: &str, secret: impl ToString, from: u8) -> LoginOutcome {
        let (principal, client) =
            ((name == "ben").then_some(&self.ben), Client::from_address([192, 0, 2, from].into()));
        self.passwords.check(principal, name, &secret.to_string(), &client).await.expect("no queue timeout")
    }

    fn comparisons(&self) -> usize {
        self.compared.lock().len()
    }
}

#[tokio::test(start_paused = true)]
async fn cache_does_not_bypass_rate_limit() {
    let fixture = Fixture::new();
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
    // Concurrent guesses that include the correct password, first from another address and then from the user's own.
    for from in [2, 1] {
        let guesses = (0..50).map(|number| format!("guess {number} of {from}")).chain(["right".to_owned()]);
        // Once a task has spent tokio's cooperative budget, the logins would reach the lock in another order.
        let all = tokio::task::unconstrained(join_all(guesses.map(|guess| fixture.login("ben", guess, from)))).await;
        assert_eq!((&all[..10], &all[10..]), (&[LoginOutcome::Wrong; 10][..], &[LoginOutcome::RateLimited; 41][..]));
    }
}

#[tokio::test(start_paused = true)]
async fn retries_with_an_outdated_password_do_not_lock_the_account() {
    let fixture = Fixture::new();
    assert_eq!(fixture.login("ben", "outdated", 1).await, LoginOutcome::Wrong);
    for _ in 0..200 {
        assert_eq!(fixture.login("ben", "outdated", 1).await, LoginOutcome::RepeatedWrong);
    }
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
}

#[tokio::test(start_paused = true)]
async fn cancelled_attempts_are_counted() {
    let fixture = Fixture::new();
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
    let _taken =
        fixture.passwords.hash_permits.try_acquire_many(u32::try_from(CONCURRENT_HASHES_MAX).unwrap()).unwrap();
    assert!((0..10).all(|guess| fixture.login("ben", guess, 2).now_or_never().is_none()));
    assert_eq!(fixture.login("ben", "right", 2).await, LoginOutcome::RateLimited);
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct, "a cached password needs no hash permit");
}

#[tokio::test(start_paused = true)]
async fn attack_does_not_lock_out_other_addresses() {
    let fixture = Fixture::new();
    for from in 2..20 {
        let all = join_all((0..20).map(|guess| fixture.login("ben", format!("{guess} of {from}"), from))).await;
        assert!(all.contains(&LoginOutcome::RateLimited));
    }
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
}

#[tokio::test(start_paused = true)]
async fn concurrent_valid_logins_hash_once() {
    let fixture = Fixture::new();
    // Queue all logins before the first comparison can start.
    let taken = fixture.passwords.hash_permits.try_acquire_many(u32::try_from(CONCURRENT_HASHES_MAX).unwrap()).unwrap();
    let mut logins: Vec<_> = (0..64).map(|_| Box::pin(fixture.login("ben", "right", 1))).collect();
    assert!(logins.iter_mut().all(|login| tokio::task::unconstrained(login).now_or_never().is_none()));
    drop(taken);
    assert_eq!((join_all(logins).await, fixture.comparisons()), (vec![LoginOutcome::Correct; 64], 1));
    // From different addresses, there is at most one comparison per permit.
    let fixture = Fixture::new();
    assert_eq!(join_all((0..64).map(|from| fixture.login("ben", "right", from))).await, [LoginOutcome::Correct; 64]);
    assert!(fixture.comparisons() <= CONCURRENT_HASHES_MAX, "{}", fixture.comparisons());
}

#[tokio::test(start_paused = true)]
async fn many_accounts_behind_one_address_log_in_concurrently() {
    let fixture = Fixture::new();
    let client = Client::from_address([192, 0, 2, 1].into());
    let names: Vec<_> = (0..2 * ADDRESS_FAILURES_MAX).map(|number| format!("user-{number}")).collect();
    // Queue all logins before the first comparison can start. Each counts as a failure until it has succeeded.
    let taken = fixture.passwords.hash_permits.try_acquire_many(u32::try_from(CONCURRENT_HASHES_MAX).unwrap()).unwrap();
    let mut logins: Vec<_> = names
        .iter()
        .map(|name| Box::pin(fixture.passwords.check(Some(&fixture.ben), name, "right", &client)))
        .collect();
    assert!(logins.iter_mut().all(|login| tokio::task::unconstrained(login).now_or_never().is_none()));
    drop(taken);
    assert!(join_all(logins).await.into_iter().all(|outcome| matches!(outcome, Ok(LoginOutcome::Correct))));
}

#[tokio::test(start_paused = true)]
async fn identical_logins_do_not_queue_behind_each_other() {
    let fixture = Fixture::new();
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
    let earlier_login = fixture.passwords.address_lock(&Client::from_address([192, 0, 2, 1].into())).lock_owned().await;
    let mut logins: Vec<_> = (0..4).map(|_| Box::pin(fixture.login("ben", "right", 1))).collect();
    assert!(logins.iter_mut().all(|login| login.now_or_never().is_none()));
    drop(earlier_login);
    // The second login takes over from the cancelled first, and answers the last without the third having run.
    drop(logins.remove(0));
    assert_eq!([0, 2].map(|index| logins[index].as_mut().now_or_never()), [Some(LoginOutcome::Correct); 2]);
    drop(logins);
    assert!(fixture.passwords.in_flight.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn correct_password_is_uncounted_and_cached_per_generation() {
    let mut fixture = Fixture::new();
    for generation in 0..2 * u64::from(ADDRESS_FAILURES_MAX) {
        fixture.ben.generation = Revision(generation);
        assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Correct);
    }
    (fixture.ben.credential, fixture.ben.generation) = ("another".to_owned(), Revision(1000));
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::Wrong);
    // Repeating the outdated password counts as one attempt.
    assert_eq!(join_all((0..20).map(|_| fixture.login("ben", "right", 1))).await, [LoginOutcome::RepeatedWrong; 20]);
    assert_eq!(fixture.login("ben", "another", 1).await, LoginOutcome::Correct);
}

#[tokio::test(start_paused = true)]
async fn name_variants_share_one_limit() {
    let fixture = Fixture::new();
    for (guess, name) in ["ben", "Ben", "BEN", "bEn", "beN"].iter().cycle().take(10).enumerate() {
        assert_eq!(fixture.login(name, guess, 1).await, LoginOutcome::Wrong);
    }
    assert_eq!(fixture.login("BeN", "one more", 1).await, LoginOutcome::RateLimited);
    // Invalid names share ten attempts and match no account.
    for (guess, name) in ["ben ", " ben", "be\u{301}n", "b\u{435}n", "ben\0"].iter().cycle().take(10).enumerate() {
        assert_eq!(fixture.login(name, if guess < 5 { "right" } else { "wrong" }, 1).await, LoginOutcome::Wrong);
    }
    assert_eq!(fixture.login("ben\t", "right", 1).await, LoginOutcome::RateLimited);
}

#[tokio::test(start_paused = true)]
async fn address_limit_spans_all_accounts() {
    let fixture = Fixture::new();
    let names: Vec<String> = (0..1000).map(|number| format!("user-{number}")).collect();
    let all = join_all(names.iter().map(|name| fixture.login(name, "summer", 1))).await;
    assert_eq!((all.iter().filter(|guess| **guess == LoginOutcome::Wrong).count(), fixture.comparisons()), (100, 100));
    assert_eq!(fixture.login("ben", "right", 1).await, LoginOutcome::RateLimited);
    assert_eq!(fixture.login("ben", "right", 2).await, LoginOutcome::Correct);
}

#[tokio::test(start_paused = true)]
async fn unknown_name_has_same_hash_cost() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.login("eve", "a guess", 1).await, LoginOutcome::Wrong);
    assert_eq!(
        fixture.login("eve", dummy_hash(), 1).await,
        LoginOutcome::Wrong,
        "matching the dummy hash must not log in"
    );
    let (secret, stored) = credentials::new_robot_secret();
    fixture.ben.credential = stored;
    assert_eq!(fixture.login("ben", "a guess", 1).await, LoginOutcome::Wrong);
    assert_eq!(fixture.login("ben", secret, 1).await, LoginOutcome::Correct);
    let cost = |stored: &str| stored.split('$').take(4).collect::<String>();
    let costs: Vec<String> = fixture.compared.lock().iter().map(|stored| cost(stored)).collect();
    assert_eq!(costs, vec![cost(&hash_password("a password")); 3]);
}

#[tokio::test(start_paused = true)]
async fn flood_runs_four_hashes_at_a_time() {
    let gate = Arc::new(tokio::sync::RwLock::new(()));
    let closed = gate.clone().write_owned().await;
    let compare: Compare = Box::new(move |_, _| {
        drop(gate.blocking_read());
        false
    });
    let passwords = Arc::new(PasswordVerifier { compare, ..PasswordVerifier::default() });
    let fixture = Fixture { passwords, ..Fixture::new() };
    let free_permits = || fixture.passwords.hash_permits.available_permits();
    let idle = free_permits();
    // Without tokio's cooperative budget, one poll takes every login as far as it can go.
    let logins = join_all((0..20).map(|from| fixture.login("ben", from, from)));
    let mut logins = std::pin::pin!(tokio::task::unconstrained(logins));
    assert!(logins.as_mut().now_or_never().is_none());
    assert_eq!(idle - free_permits(), 4);
    drop(closed);
    assert_eq!(logins.await, [LoginOutcome::Wrong; 20]);
}
