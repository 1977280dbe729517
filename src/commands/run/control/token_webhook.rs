//! The flags of the authentication webhook, which are kube-apiserver's.

use std::path::PathBuf;
use std::time::Duration;

use kontiki_auth::authentication::webhook::TokenWebhook;
use kontiki_encodings::duration;

const FILE: &str = "authentication_token_webhook_config_file";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// Kubeconfig of a webhook that authenticates other bearer tokens, as for kube-apiserver.
    #[arg(long, value_name = "FILE")]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// API version of the TokenReviews that this webhook gets.
    #[arg(long, value_name = "VERSION", default_value = "v1beta1", value_parser = ["v1", "v1beta1"], requires = FILE)]
    authentication_token_webhook_version: String,
    /// How long its answers are cached.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::parse, requires = FILE)]
    authentication_token_webhook_cache_ttl: Duration,
}

impl Settings {
    pub fn webhook(&self) -> Option<TokenWebhook> {
        Some(TokenWebhook {
            kubeconfig: self.authentication_token_webhook_config_file.clone()?,
            version: self.authentication_token_webhook_version.clone(),
            cache_ttl: self.authentication_token_webhook_cache_ttl,
        })
    }
}
