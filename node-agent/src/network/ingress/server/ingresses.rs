//! Takes a request through the steps that its Ingress asks for: redirects, checks of access, the
//! backend.

use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderMap, ORIGIN, SET_COOKIE};
use http::request::Parts;
use http::uri::Authority;
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, Either, Empty, Limited};
use kontiki_rules::ingress::{AuthService, BasicAuth, ExternalAuth, Upstream, Variable, Verdict};
use tokio::sync::watch;

use super::backends::{Backends, Destination};
use super::hashing::Hashing;
use super::proxy::{Body, IncomingRequest, pass_back};
use crate::limits::{INGRESS_AUTH_BODY_MAX, INGRESS_AUTH_TIMEOUT};
use crate::network::ingress::certificates::Certificates;
use crate::network::ingress::external_auth::{self, Additions, remove_all_spellings, unauthorized};
use crate::network::ingress::passwords::Passwords;
use crate::network::ingress::table::Table;
use crate::network::ingress::trusted::TrustedProxies;
use crate::network::ingress::visit::RoutedRequest;
use crate::network::ingress::{Backend, INVALID_URL, Reply, affinity, forwarding};

pub(crate) struct Ingresses {
    table: watch::Receiver<Arc<Table>>,
    certificates: watch::Receiver<Arc<Certificates>>,
    passwords: watch::Receiver<Passwords>,
    pub(super) trusted: TrustedProxies,
    cluster_domain: String,
    hashing: Hashing,
}

impl Ingresses {
    pub(crate) fn new(
        table: watch::Receiver<Arc<Table>>,
        certificates: watch::Receiver<Arc<Certificates>>,
        passwords: watch::Receiver<Passwords>,
        trusted: TrustedProxies,
        cluster_domain: &str,
    ) -> Self {
        Self {
            table,
            certificates,
            passwords,
            trusted,
            cluster_domain: cluster_domain.to_owned(),
            hashing: Hashing::new(),
        }
    }

    pub(super) async fn answer(
        &self,
        backends: &Backends,
        mut arrival: IncomingRequest,
    ) -> Result<Response<Body>, Reply> {
        arrival.client = self
            .trusted
            .client(arrival.client, &arrival.request.headers);
        let table = self.table.borrow().clone();
        let mut visit = RoutedRequest::new(
            &table,
            arrival.authority.as_ref(),
            &arrival.request,
            arrival.client,
        )?;
        visit.protect_credentials(&self.certificates.borrow());
        let settings = &visit.rule.settings;
        let origin = arrival.request.headers.get(ORIGIN).cloned();

        let mut additions = Additions::default();
        // The proxy's own refusals get the CORS headers too, or a browser would hide them from the
        // page.
        let mut response = self
            .forward(backends, &visit, arrival, &mut additions)
            .await
            .unwrap_or_else(Response::from);

        let always_sets_cookie = settings
            .access
            .external
            .as_ref()
            .is_some_and(|auth| auth.always_sets_cookie);
        if always_sets_cookie || response.status() < StatusCode::BAD_REQUEST {
            for cookie in additions.cookies {
                response.headers_mut().append(SET_COOKIE, cookie);
            }
        }
        if let Some(cors) = &settings.cors {
            cors.apply(origin.as_ref(), response.headers_mut());
        }
        Ok(response)
    }

    async fn forward(
        &self,
        backends: &Backends,
        visit: &RoutedRequest,
        IncomingRequest {
            mut request,
            body,
            authority,
            client,
        }: IncomingRequest,
        additions: &mut Additions,
    ) -> Result<Response<Body>, Reply> {
        let settings = &visit.rule.settings;
        request.uri = visit.direct(&request.headers)?;
        self.admit(backends, visit, &request.headers, additions)
            .await?;

        let mut to = self.locate(backends, visit).await?;
        let affinity = settings.affinity.as_ref();
        let known = affinity
            .and_then(|cookie| affinity::prefer(cookie, &request.headers, &mut to.addresses));

        let host = settings.upstream.host.as_ref();
        forwarding::prepare(
            &mut request,
            host.or(authority.as_ref()),
            client,
            to.link.protocol,
        );
        let headers = &mut request.headers;
        // If an annotation replaces `Host`, these still name what the client has asked for.
        if let Some(named) = host.and_then(|_| visit.value(Variable::HttpHost).try_into().ok()) {
            headers.insert("x-forwarded-host", named);
            headers.insert("x-forwarded-port", client.port(authority.as_ref()).into());
        }

        // The password is for the proxy, not for the backend.
        if settings.access.basic.is_some() {
            headers.remove(AUTHORIZATION);
        }
        // Clients must not forge these, even if the service was not asked, or has not sent them.
        for name in settings
            .access
            .external
            .iter()
            .flat_map(|auth| &auth.response_headers)
        {
            remove_all_spellings(headers, name);
        }
        headers.extend(std::mem::take(&mut additions.for_backend));

        let size_max = settings
            .body_size_max
            .and_then(|size| size.try_into().ok())
            .unwrap_or(usize::MAX);
        let (response, pod) = backends
            .send(&to, request, Either::Left(Limited::new(body, size_max)))
            .await?;

        let mut response = pass_back(response);
        if known != Some(pod)
            && let Some(cookie) =
                affinity.and_then(|cookie| affinity::set_cookie(cookie, visit, pod))
        {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
        Ok(response)
    }

    async fn locate(
        &self,
        backends: &Backends,
        visit: &RoutedRequest,
    ) -> Result<Destination, Reply> {
        let backend = backends.follow(&visit.rule.backend, &self.cluster_domain)?;
        backends
            .locate(
                &visit.rule.namespace,
                &backend,
                &visit.rule.settings.upstream,
                visit.client.address,
            )
            .await
    }

    /// Checks the address, then the password, then asks the authentication service.
    async fn admit(
        &self,
        backends: &Backends,
        visit: &RoutedRequest,
        headers: &HeaderMap,
        additions: &mut Additions,
    ) -> Result<(), Reply> {
        let access = &visit.rule.settings.access;
        let address = visit.client.address;
        match access.verdict(address) {
            Verdict::Admitted => return Ok(()),
            // An ACME server has no credentials, but must reach the challenge to issue a
            // certificate.
            Verdict::MustAuthenticate if visit.is_acme_challenge() && access.admits(address) => {
                return Ok(());
            }
            Verdict::MustAuthenticate => {}
            Verdict::Refused => {
                return Err(Reply::Refuse(
                    StatusCode::FORBIDDEN,
                    "the Ingress does not admit this client's address",
                ));
            }
        }

        let mut challenge = None;
        if let Some(basic) = &access.basic {
            let is_last = access.external.is_none();
            match self.has_password(basic, headers).await? {
                true if access.is_any_enough || is_last => return Ok(()),
                true => {}
                false if access.is_any_enough && !is_last => challenge = Some(&basic.challenge),
                false => return Err(unauthorized([&basic.challenge])),
            }
        }

        let auth = access
            .external
            .as_ref()
            .expect("invariant: one of the two authenticates");
        // Boxed, so that requests to other Ingresses do not carry its state.
        let asking = Box::pin(tokio::time::timeout(
            INGRESS_AUTH_TIMEOUT,
            self.ask(backends, auth, visit, headers),
        ));
        let answer = asking
            .await
            .unwrap_or(Err(Reply::Undecided("the service takes too long")));
        let (status, answer) = answer.map_err(|reply| match reply {
            Reply::Refuse(_, why) | Reply::Undecided(why) => Reply::Undecided(why),
            Reply::Empty(..) => Reply::Undecided("the path of auth-url is redirected"),
        })?;
        external_auth::judge(auth, visit, (status, &answer), challenge, additions)
    }

    async fn has_password(&self, auth: &BasicAuth, headers: &HeaderMap) -> Result<bool, Reply> {
        let unavailable = |why| Reply::Refuse(StatusCode::SERVICE_UNAVAILABLE, why);
        let lists = self.passwords.borrow().get(&auth.secret).cloned();
        let users = lists.as_ref().and_then(|lists| lists.users(auth));
        let users = users.ok_or(unavailable(
            "the users of the Ingress are not known; its Events say why",
        ))?;

        let Some((hash, password)) = users.claim(headers) else {
            return Ok(false);
        };
        let is_correct = self.hashing.verify(&auth.secret.0, hash, password).await;
        is_correct.ok_or(unavailable("too many passwords wait to be checked"))
    }

    async fn ask(
        &self,
        backends: &Backends,
        auth: &ExternalAuth,
        visit: &RoutedRequest,
        headers: &HeaderMap,
    ) -> Result<(StatusCode, HeaderMap), Reply> {
        let visit = visit.normalised();
        let mut request = external_auth::request(auth, &visit, headers)?;

        let (to, authority) = match &auth.service {
            AuthService::SameHost => {
                self.locate_on_same_host(backends, &visit, &mut request)
                    .await?
            }
            AuthService::At {
                authority,
                is_encrypted,
            } => {
                let name = authority.host().trim_matches(['[', ']']).to_owned();
                let port = authority
                    .port_u16()
                    .unwrap_or(if *is_encrypted { 443 } else { 80 });
                let backend =
                    backends.follow(&Backend::Host { name, port }, &self.cluster_domain)?;
                let upstream = Upstream {
                    is_encrypted: *is_encrypted,
                    ..Upstream::default()
                };
                let mut to = backends
                    .locate(
                        &visit.rule.namespace,
                        &backend,
                        &upstream,
                        visit.client.address,
                    )
                    .await?;
                // Whoever could pose as the service would decide who gets in.
                if let Some(tls) = &mut to.link.tls {
                    tls.is_verified = to.is_outside;
                }
                (to, authority.clone())
            }
        };

        forwarding::prepare(
            &mut request,
            Some(&authority),
            visit.client,
            to.link.protocol,
        );
        external_auth::describe(auth, &visit, &mut request.headers);

        let (response, _) = backends
            .send(&to, request, Either::Right(Empty::new()))
            .await?;
        let (response, body) = response.into_parts();
        // The connection can be reused only after the body has been read.
        let _ = Limited::new(body, INGRESS_AUTH_BODY_MAX).collect().await;
        Ok((response.status, response.headers))
    }

    /// Finds `$host` in the proxy's own rules. By DNS, the request might leave the cluster, or
    /// never find back to it.
    async fn locate_on_same_host(
        &self,
        backends: &Backends,
        visit: &RoutedRequest,
        request: &mut Parts,
    ) -> Result<(Destination, Authority), Reply> {
        let authority: Authority = visit
            .value(Variable::HttpHost)
            .parse()
            .or(Err(INVALID_URL))?;

        // This request crosses no network, so it needs no redirect to HTTPS.
        let client = forwarding::Client {
            is_encrypted: true,
            ..visit.client
        };
        let table = self.table.borrow().clone();
        let inner = RoutedRequest::new(&table, Some(&authority), request, client)?;
        if inner.rule.settings.access.verdict(client.address) != Verdict::Admitted {
            return Err(Reply::Undecided(
                "the path of auth-url is itself restricted",
            ));
        }

        request.uri = inner.direct(&request.headers)?;
        Ok((self.locate(backends, &inner).await?, authority))
    }
}
