//! kube-apiserver's flags for authentication, authorization, admission and auditing.

use std::path::Path;

use anyhow::Result;
use kontiki_admin::local::read_text;
use kontiki_auth::authentication::configuration as authentication;
use kontiki_auth::authorization::chain;
use kontiki_auth::authorization::chain::Authorizer;
use kontiki_control::apiserver::audit::AuditLog;
use kontiki_control::server::{AdmissionConfiguration, ControlConfig};

use super::{audit, file, token_webhook};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// File with the OpenID Connect providers whose tokens are accepted: an
    /// AuthenticationConfiguration, as for kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = file(authentication::read))]
    authentication_config: Option<authentication::Configuration>,
    #[command(flatten)]
    token_webhook: token_webhook::Settings,
    /// File with webhooks that authorize requests before or after RBAC: an
    /// AuthorizationConfiguration, as for kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = file(chain::read))]
    authorization_config: Option<List<Authorizer>>,
    /// File with the defaults and exemptions of PodSecurity: an AdmissionConfiguration, as for
    /// kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = admission_configuration)]
    admission_control_config_file: Option<AdmissionConfiguration>,
    #[command(flatten)]
    audit: audit::Settings,
}

/// A list that is one value of a flag. clap would take a plain `Vec` for a repeated flag.
type List<T> = Vec<T>;

impl Settings {
    /// Puts these settings into `config`, except for the audit log.
    pub fn configure(&self, config: &mut ControlConfig) {
        let authentication = self.authentication_config.clone().unwrap_or_default();
        config.providers = authentication.providers;
        config.anonymous = authentication.anonymous;
        config.token_webhook = self.token_webhook.webhook();

        config.authorizers = self
            .authorization_config
            .clone()
            .unwrap_or_else(chain::built_in);
        config.admission = self
            .admission_control_config_file
            .clone()
            .unwrap_or_default();
    }

    /// Returns `None` if auditing is off.
    pub fn open_audit_log(&self) -> Result<Option<AuditLog>> {
        self.audit.open()
    }
}

/// Reads an AdmissionConfiguration. Paths in the file are relative to its directory.
fn admission_configuration(path: &str) -> Result<AdmissionConfiguration, String> {
    let directory = Path::new(path).parent().unwrap_or(Path::new(""));
    AdmissionConfiguration::read(&read_text(Path::new(path))?, |other| {
        read_text(&directory.join(other))
    })
}
