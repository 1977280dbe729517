//! Keys for signed tokens, random letters for simple ones, and password hashing.

use std::path::Path;
use std::sync::Arc;

use bcrypt::Version;
use tokio::sync::Semaphore;

use crate::auth::AuthError;
use crate::auth::jwt::Jwt;
use crate::auth::options::{AuthOptionsError, JwtOptions};
use crate::error::StoreError;
use crate::io::random::Random;
use crate::limits;

/// Loads the keys for signed tokens.
///
/// # Errors
/// A file that cannot be read, or contains no key of the required type.
pub fn load(options: &JwtOptions) -> Result<Jwt, AuthOptionsError> {
    let wrong = |reason: String| AuthOptionsError {
        flag: "--auth-token",
        reason,
    };
    let read = |path: &Option<std::path::PathBuf>| path.as_deref().map(read).transpose();
    let private = read(&options.priv_key).map_err(wrong)?;
    let public = read(&options.pub_key).map_err(wrong)?;
    Jwt::new(
        options.method,
        private.as_deref(),
        public.as_deref(),
        options.ttl,
    )
    .map_err(|error| wrong(error.to_string()))
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path)
        .map(kontiki_encodings::text::unmarked)
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Generates the letters of a simple token, with 91 bits of entropy.
pub fn token_letters(random: &dyn Random) -> String {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let letter = |number: u64| char::from(LETTERS[usize::try_from(number % 52).expect("below 52")]);
    (0..16).map(|_| letter(random.next_u64())).collect()
}

/// Hashes passwords on blocking threads. bcrypt takes tens of milliseconds of CPU time, so few
/// passwords run and wait at once.
#[derive(Debug)]
pub struct PasswordWork {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    cost: u32,
}

impl PasswordWork {
    pub fn new(cost: u32) -> Self {
        Self {
            running: Arc::new(Semaphore::new(limits::PASSWORDS_RUNNING)),
            waiting: Semaphore::new(limits::PASSWORDS_WAITING),
            cost,
        }
    }

    /// Hashes a password with bcrypt.
    ///
    /// # Errors
    /// `PasswordTooLong`, or `TooManyRequests` if the queue is full.
    pub async fn hash(&self, password: String) -> Result<String, StoreError> {
        if password.len() > limits::PASSWORD_BYTES_MAX {
            return Err(AuthError::PasswordTooLong.into());
        }

        let cost = self.cost;
        let hashed = self
            .run(move || bcrypt::hash_with_result(password, cost))
            .await?;
        // The version that Go writes, so that etcd can use an exported copy.
        hashed
            .map(|parts| parts.format_for_version(Version::TwoA))
            .map_err(|_| AuthError::Failed.into())
    }

    /// Compares a password with a bcrypt hash. An empty or damaged hash matches nothing.
    ///
    /// # Errors
    /// `TooManyRequests` if the queue is full.
    pub async fn verify(&self, password: String, hash: String) -> Result<bool, StoreError> {
        Ok(self
            .run(move || bcrypt::verify(password, &hash))
            .await?
            .unwrap_or(false))
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let _queued = self
            .waiting
            .try_acquire()
            .map_err(|_| StoreError::TooManyRequests)?;
        let permit = self
            .running
            .clone()
            .acquire_owned()
            .await
            .map_err(|_| StoreError::Stopped)?;

        // The work holds the permit, because it runs on when the call is cancelled.
        let work = move || {
            let _running = permit;
            work()
        };
        tokio::task::spawn_blocking(work)
            .await
            .map_err(|_| StoreError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::jwt::SignMethod;
    use crate::io::random::SeededRandom;

    #[tokio::test]
    async fn hashes_are_compatible_with_go() {
        let work = PasswordWork::new(4);
        let hash = work.hash("secret".to_owned()).await.unwrap();
        assert!(hash.starts_with("$2a$04$"), "{hash}");
        assert_eq!(
            work.verify("secret".to_owned(), hash.clone()).await,
            Ok(true)
        );
        assert_eq!(work.verify("Secret".to_owned(), hash).await, Ok(false));
        assert_eq!(work.verify(String::new(), String::new()).await, Ok(false));

        // Created by golang.org/x/crypto/bcrypt.
        let known = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";
        assert_eq!(
            work.verify("allmine".to_owned(), known.to_owned()).await,
            Ok(true)
        );
        assert_eq!(
            work.hash("x".repeat(73)).await,
            Err(AuthError::PasswordTooLong.into())
        );
    }

    #[test]
    fn a_token_has_sixteen_letters() {
        let random = SeededRandom::new(1);
        let (first, second) = (token_letters(&random), token_letters(&random));
        assert!(
            first != second
                && first.len() == 16
                && first.bytes().all(|byte| byte.is_ascii_alphabetic())
        );
    }

    #[test]
    fn a_missing_key_file_is_reported_with_flag_and_path() {
        let options = JwtOptions {
            method: SignMethod::Rs256,
            pub_key: None,
            priv_key: Some("/nowhere/key".into()),
            ttl: std::time::Duration::from_secs(1),
        };
        let error = load(&options).unwrap_err().to_string();
        assert!(error.starts_with("--auth-token: /nowhere/key: "), "{error}");
    }

    #[tokio::test]
    async fn a_cancelled_call_counts_as_running_until_its_work_ends() {
        let work = PasswordWork::new(4);
        let (_release, released) = std::sync::mpsc::sync_channel::<()>(0);
        let mut call = Box::pin(work.run(move || released.recv()));
        assert!(futures::poll!(&mut call).is_pending());

        drop(call);
        assert_eq!(
            work.running.available_permits(),
            limits::PASSWORDS_RUNNING - 1
        );
    }
}
