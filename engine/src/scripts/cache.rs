//! The script cache, keyed by SHA-1 and shared by all workers.
//!
//! Scripts from SCRIPT LOAD stay until SCRIPT FLUSH. Scripts from EVAL are evicted in
//! least-recently-used order.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringfort_script::{FunctionFlags, ScriptName, read_script};
use ringfort_server::lock;
use sha1::Sha1;

use super::error::SourceError;

pub type Digest = [u8; 20];

/// A script's source text. Each worker compiles it separately.
#[derive(Debug)]
pub struct Source {
    pub text: Box<[u8]>,
    /// The flags in the script's shebang line, or `None` if it has none; see
    /// [`ringfort_script::Script::flags`].
    pub flags: Option<FunctionFlags>,
    /// The sequence number of the cached script's last use, or [`KEPT`] for a script from SCRIPT
    /// LOAD, which is never evicted.
    used: AtomicU64,
}

const KEPT: u64 = u64::MAX;

/// The maximum number of cached EVAL scripts. Clients that embed values in the script text would
/// otherwise grow the cache without bound.
const EVAL_SCRIPTS_MAX: usize = 500;

/// The maximum total size of the cached EVAL scripts. A single script may exceed it.
const EVAL_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub struct Cache {
    known: Mutex<CachedScripts>,
    uses: AtomicU64,
}

#[derive(Debug, Default)]
struct CachedScripts {
    sources: HashMap<Digest, Arc<Source>>,
    text_bytes: usize,
    /// The scripts from EVAL, each with the sequence number of one of its uses. A later use does
    /// not update it, because that would need the mutex.
    by_use: BinaryHeap<Reverse<(u64, Digest)>>,
    /// The number of cached scripts that came from EVAL and can therefore be evicted.
    evictable: usize,
    evictable_bytes: usize,
    evicted: u64,
}

impl CachedScripts {
    /// Removes the least recently used script from EVAL, of which there must be one.
    fn evict(&mut self) -> Digest {
        loop {
            let Reverse((queued, digest)) = self.by_use.pop().expect("a script can be evicted");
            match self.sources[&digest].used.load(Relaxed) {
                KEPT => {}
                used if used > queued => self.by_use.push(Reverse((used, digest))),
                _ => {
                    let bytes = self.sources.remove(&digest).expect("found above").text.len();
                    self.evictable -= 1;
                    self.evictable_bytes -= bytes;
                    self.text_bytes -= bytes;
                    self.evicted += 1;
                    return digest;
                }
            }
        }
    }
}

/// Script cache statistics for INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptCacheStats {
    pub scripts: usize,
    pub text_bytes: usize,
    pub evicted: u64,
}

pub fn digest(text: &[u8]) -> Digest {
    <Sha1 as sha1::Digest>::digest(text).into()
}

/// Parses a SHA-1 digest from 40 hexadecimal digits.
pub fn read_digest(text: &[u8]) -> Option<Digest> {
    let text: &[u8; 40] = text.try_into().ok()?;
    // Without branches, so that it is vectorized.
    let digits = text.map(|byte| (byte & 15) + 9 * (byte >> 6));
    let is_valid = text.iter().fold(true, |is_valid, byte| is_valid & byte.is_ascii_hexdigit());
    is_valid.then(|| std::array::from_fn(|at| digits[2 * at] << 4 | digits[2 * at + 1]))
}

pub fn write_digest(digest: &Digest) -> String {
    ScriptName::Script(*digest).to_string()
}

impl Cache {
    pub fn get(&self, digest: &Digest) -> Option<Arc<Source>> {
        lock(&self.known).sources.get(digest).map(Arc::clone)
    }

    pub fn figures(&self) -> ScriptCacheStats {
        let known = lock(&self.known);
        let CachedScripts { text_bytes, evicted, .. } = *known;
        ScriptCacheStats { scripts: known.sources.len(), text_bytes, evicted }
    }

    pub fn memory_bytes(&self) -> usize {
        /// A script's place in the table, and the allocation of its [`Source`].
        const ENTRY_BYTES: usize = 112;
        let known = lock(&self.known);
        known.text_bytes + known.sources.len() * ENTRY_BYTES
    }

    pub fn reset_statistics(&self) {
        lock(&self.known).evicted = 0;
    }

    /// Marks a script as the most recently used.
    pub fn use_again(&self, source: &Source) {
        if source.used.load(Relaxed) != KEPT {
            source.used.fetch_max(self.uses.fetch_add(1, Relaxed) + 1, Relaxed);
        }
    }

    /// Adds a script that is known to compile, and returns the digests of the scripts evicted for
    /// it. `is_loaded` marks a script from SCRIPT LOAD, which is never evicted.
    pub fn add(&self, digest: Digest, source: Arc<Source>, is_loaded: bool) -> Vec<Digest> {
        let now = self.uses.fetch_add(1, Relaxed) + 1;
        let used = if is_loaded { KEPT } else { now };
        let known = &mut *lock(&self.known);
        if let Some(source) = known.sources.get(&digest) {
            let was_evictable = source.used.fetch_max(used, Relaxed) != KEPT;
            if was_evictable && is_loaded {
                known.evictable -= 1;
                known.evictable_bytes -= source.text.len();
            }
            return Vec::new();
        }
        source.used.store(used, Relaxed);
        let mut evicted = Vec::new();
        if !is_loaded {
            known.evictable += 1;
            known.evictable_bytes += source.text.len();
            known.by_use.push(Reverse((now, digest)));
        }
        known.text_bytes += source.text.len();
        known.sources.insert(digest, source);
        while known.evictable > EVAL_SCRIPTS_MAX
            || known.evictable_bytes > EVAL_BYTES_MAX && known.evictable > 1
        {
            evicted.push(known.evict());
        }
        evicted
    }

    /// Removes all scripts from the script cache.
    pub fn clear(&self) {
        let evicted = lock(&self.known).evicted;
        *lock(&self.known) = CachedScripts { evicted, ..CachedScripts::default() };
    }
}

impl Source {
    /// Creates a source from a script's text. Fails if its shebang line is invalid.
    pub fn new(text: &[u8]) -> Result<Source, SourceError> {
        let flags = read_script(text).map_err(SourceError::Invalid)?.flags;
        Ok(Source { text: text.into(), flags, used: AtomicU64::new(0) })
    }

    /// Returns the script's Lua code, without its shebang line.
    pub fn code(&self) -> &[u8] {
        read_script(&self.text).expect("the text was validated in Source::new").code
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(number: usize) -> (Digest, Arc<Source>) {
        let text = format!("return {number}");
        (digest(text.as_bytes()), Arc::new(Source::new(text.as_bytes()).unwrap()))
    }

    #[test]
    fn digest_round_trips_and_parses_in_any_case() {
        let digest = digest(b"return 1");
        let text = write_digest(&digest);
        assert_eq!(text, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(read_digest(text.as_bytes()), Some(digest));
        assert_eq!(read_digest(text.to_uppercase().as_bytes()), Some(digest));
        assert_eq!(read_digest(&text.as_bytes()[1..]), None);
        assert_eq!(read_digest(text.replace('e', "x").as_bytes()), None);
    }

    #[test]
    fn eval_scripts_are_evicted_lru_and_loaded_scripts_stay() {
        let cache = Cache::default();
        let all: Vec<_> = (0..EVAL_SCRIPTS_MAX + 2).map(source).collect();
        let add = |number: usize, is_loaded| {
            let (digest, source) = &all[number];
            cache.add(*digest, Arc::clone(source), is_loaded)
        };
        assert!(add(0, true).is_empty());
        for number in 1..=EVAL_SCRIPTS_MAX {
            assert!(add(number, false).is_empty());
        }
        cache.use_again(&all[1].1);
        // SCRIPT LOAD of an EVAL script makes it permanent and frees its place under the limit.
        assert!(add(2, true).is_empty());
        assert!(add(EVAL_SCRIPTS_MAX + 1, false).is_empty());
        let (digest, new) = source(EVAL_SCRIPTS_MAX + 2);
        assert_eq!(cache.add(digest, new, false), [all[3].0]);
        let figures = cache.figures();
        assert_eq!((figures.scripts, figures.evicted), (EVAL_SCRIPTS_MAX + 2, 1));
    }

    #[test]
    fn large_scripts_are_evicted_at_the_size_limit() {
        let cache = Cache::default();
        let add = |number: u8, bytes: usize| {
            let text = vec![b'0' + number; bytes];
            cache.add([number; 20], Arc::new(Source::new(&text).unwrap()), false)
        };
        assert!(add(1, EVAL_BYTES_MAX / 2).is_empty());
        assert!(add(2, EVAL_BYTES_MAX / 2).is_empty());
        assert_eq!(add(3, 1), [[1; 20]]);
        assert_eq!(add(4, EVAL_BYTES_MAX + 1), [[2; 20], [3; 20]]);
        assert_eq!(add(5, 1), [[4; 20]]);
    }
}
