//! TLS settings that follow the cluster's CAs.
//!
//! They are made anew after each change. That also forgets TLS sessions, which would be resumed
//! without verification.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{ClusterPki, PkiError};

type Make<T> = Box<dyn Fn(&ClusterPki) -> Result<T, PkiError> + Send + Sync>;

pub struct CurrentTls<T> {
    pki: Arc<ClusterPki>,
    make: Make<T>,
    /// The settings, with the CAs that they were made for.
    made: Mutex<(&'static str, Arc<T>)>,
}

impl<T> CurrentTls<T> {
    pub fn new(
        pki: Arc<ClusterPki>,
        make: impl Fn(&ClusterPki) -> Result<T, PkiError> + Send + Sync + 'static,
    ) -> Result<Self, PkiError> {
        let made = Mutex::new((pki.ca_pem(), Arc::new(make(&pki)?)));
        Ok(Self {
            pki,
            make: Box::new(make),
            made,
        })
    }

    pub fn get(&self) -> Arc<T> {
        let mut made = self.made.lock();
        let authorities = self.pki.ca_pem();
        if made.0 != authorities {
            match (self.make)(&self.pki) {
                Ok(newer) => *made = (authorities, Arc::new(newer)),
                Err(error) => tracing::error!(%error, "cannot use the cluster's new CA"),
            }
        }
        made.1.clone()
    }
}
