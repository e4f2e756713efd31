//! The TLS context of the process, and the thread that reloads it when its files change.
//!
//! All workers share it behind one lock, which a new connection holds only to clone it. It is not
//! part of the configuration, because it can change without any command, even in a sentinel.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use std::{fmt, io};

use ringfort_net::{blocking, clock};
use ringfort_tls::{Expiry, FileStamps, TlsContext};

use crate::support::info_text::write_field;
use crate::support::mutex::lock;

#[derive(Default)]
pub struct Certificates(Arc<Mutex<CertificateState>>);

#[derive(Default)]
struct CertificateState {
    context: Option<Arc<TlsContext>>,
    /// The seconds between checks for changed TLS certificate files. 0 disables reloading.
    reload_s: u32,
    is_watched: bool,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("Certificates")
    }
}

impl Certificates {
    /// Sets the TLS context for new connections; with `None`, those that need TLS fail. Its files
    /// are checked for changes every `reload_s` seconds, unless that is 0.
    pub fn put(&self, context: Option<TlsContext>, reload_s: u32) {
        if let Some(context) = &context {
            warn_of_unusable(context);
        }
        let mut state = lock(&self.0);
        state.context = context.map(Arc::new);
        state.reload_s = reload_s;
        if state.context.is_some() && reload_s > 0 && !state.is_watched {
            let watched = Arc::downgrade(&self.0);
            match blocking::spawn("ringfort-certs", move || watch(&watched)) {
                Ok(_) => state.is_watched = true,
                Err(error) => crate::warning!("Can't watch the TLS files for changes: {error}"),
            }
        }
    }

    pub(crate) fn current(&self) -> io::Result<Arc<TlsContext>> {
        lock(&self.0).context.clone().ok_or_else(|| io::Error::other("TLS is not configured"))
    }

    /// Appends the `tls` section of INFO, without its title. The fields are Valkey's.
    pub fn write_info(&self, text: &mut String) {
        let all = self.current().map(|context| context.expiries.clone()).unwrap_or_default();
        for (name, expiry) in
            [("server", all.server), ("client", all.client), ("ca", all.authority)]
        {
            let (serial, left_s) =
                expiry.as_ref().map_or(("none", 0), |expiry| (&expiry.serial, left_s(expiry)));
            write_field(text, &format!("tls_{name}_cert_serial"), &serial);
            write_field(text, &format!("tls_{name}_cert_expires_in_seconds"), &left_s);
        }
    }
}

fn left_s(expiry: &Expiry) -> u64 {
    expiry.at_s.saturating_sub(clock::wall_clock_ms() as u64 / 1000)
}

/// Warns about expired certificates or a missing root CA. They are still used, as in Redis: a node
/// that refused to start could not be fixed with CONFIG SET.
fn warn_of_unusable(context: &TlsContext) {
    let own = [&context.expiries.server, &context.expiries.client];
    for expired in own.into_iter().flatten().filter(|expiry| left_s(expiry) == 0) {
        crate::warning!("Our TLS certificate {} has expired: peers will refuse it", expired.serial);
    }
    if context.lacks_anchor {
        crate::warning!(
            "The TLS CA certificates include no root, so every peer certificate will be rejected. \
             Add the root CA, or mark an intermediate CA as trusted with 'openssl x509 -addtrust'"
        );
    }
}

fn watch(state: &Weak<Mutex<CertificateState>>) {
    let mut waited_s = 0;
    let mut refused = None;
    loop {
        std::thread::sleep(Duration::from_secs(1));
        let Some(state) = state.upgrade() else { return };
        waited_s += 1;
        let is_due = (1..=waited_s).contains(&lock(&state).reload_s);
        if is_due {
            waited_s = 0;
            reload(&state, &mut refused);
        }
    }
}

/// Reloads the TLS context if its files have changed. `refused` identifies the file versions that
/// last failed to load, so that each failure is logged once.
fn reload(state: &Mutex<CertificateState>, refused: &mut Option<FileStamps>) {
    let Some(old) = lock(state).context.clone() else { return };
    let stamps = old.options.stamps();
    if stamps == old.stamps {
        return crate::debug!("The TLS files have not changed");
    }
    match TlsContext::load(old.options.clone()) {
        Ok(new) => {
            warn_of_unusable(&new);
            match &mut lock(state).context {
                Some(current) if Arc::ptr_eq(current, &old) => *current = Arc::new(new),
                // CONFIG SET has replaced the context meanwhile.
                _ => return,
            }
            crate::notice!("Reloaded the TLS files");
        }
        // Keep retrying: a certificate and its key are rarely replaced at the same instant.
        Err(error) if refused.as_ref() != Some(&stamps) => {
            *refused = Some(stamps);
            crate::warning!("{error}. The former TLS certificates stay in use");
        }
        Err(_) => {}
    }
}
