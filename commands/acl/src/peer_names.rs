//! The commands and categories of Redis and Valkey that an ACL rule may name even if the command
//! table lacks them. Such a rule is stored and has no effect, so a peer's users load unchanged and
//! can be taken back.
//!
//! The command table is consulted first, so a name may be in both. Names are listed instead of
//! matched by prefix, because a misspelled rule must fail.
//!
//! Sources: COMMAND LIST and ACL CAT of Redis 8.8 and Valkey 9.1; the command references and
//! release notes of later versions and of the modules that Redis 8 bundles.

/// Command names, separated by spaces. A subcommand is written as `container|subcommand`.
const COMMANDS: &[&str] = &[
    // Redis 6.
    "stralgo",
    // Module administration.
    "module module|help module|list module|load module|loadex module|unload",
    // Redis 8.2 to 8.8.
    "cluster|migration delex digest gcra gcrasetvalue hotkeys hotkeys|get hotkeys|help \
     hotkeys|reset hotkeys|start hotkeys|stop increx sflush trimslots xackdel xcfgset xdelex \
     xidmprecord xnack",
    // Redis 8.10 and 8.12.
    "backup backup|abort backup|cleanup backup|help backup|list backup|seal backup|start \
     backup|status bitconvert bitrangeintarray bitroarop bless bless|clear bless|get bless|help \
     bless|set blmovem bzmove himport himport|discard himport|discardall himport|help \
     himport|prepare himport|set lmovem saddex sdiffcard sexpire sexpireat sexpiretime spersist \
     spexpire spexpireat spexpiretime spttl sttl sunioncard zmove zmovemember",
    // Arrays.
    "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
     armset arnext arop arring arscan arseek arset",
    // Vector sets.
    "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
    // Valkey 8.0 to 9.2.
    "acl|delrole acl|digest acl|getrole acl|roles acl|setrole client|capa client|import-source \
     clusterscan commandlog commandlog|get commandlog|help commandlog|len commandlog|reset \
     config|info delifeq msetex",
    // Path hashes.
    "phcard phdel phdelprefix phget phgetall phmget phmset phpathcount phpathdel phpathexists \
     phpathscan phprefixes phscan phset",
    // JSON.
    "json.arrappend json.arrindex json.arrinsert json.arrlen json.arrpop json.arrtrim json.clear \
     json.debug json.del json.forget json.get json.merge json.mget json.mset json.numincrby \
     json.nummultby json.numpowby json.objkeys json.objlen json.resp json.set json.strappend \
     json.strlen json.toggle json.type",
    // Search.
    "ft._list ft.aggregate ft.aliasadd ft.aliasdel ft.aliasupdate ft.alter ft.config ft.create \
     ft.cursor ft.dictadd ft.dictdel ft.dictdump ft.drop ft.dropindex ft.explain ft.explaincli \
     ft.hybrid ft.info ft.profile ft.search ft.spellcheck ft.sugadd ft.sugdel ft.sugget ft.suglen \
     ft.syndump ft.synupdate ft.tagvals",
    // Probabilistic types.
    "bf.add bf.card bf.debug bf.exists bf.info bf.insert bf.load bf.loadchunk bf.madd bf.mexists \
     bf.reserve bf.scandump cf.add cf.addnx cf.compact cf.count cf.debug cf.del cf.exists cf.info \
     cf.insert cf.insertnx cf.loadchunk cf.mexists cf.reserve cf.scandump cms.incrby cms.info \
     cms.initbydim cms.initbyprob cms.merge cms.query tdigest.add tdigest.byrank \
     tdigest.byrevrank tdigest.cdf tdigest.create tdigest.info tdigest.max tdigest.merge \
     tdigest.min tdigest.quantile tdigest.rank tdigest.reset tdigest.revrank tdigest.trimmed_mean \
     topk.add topk.count topk.incrby topk.info topk.list topk.query topk.reserve",
];

/// Category names without their `@`. Valkey's release candidates differ on the hyphen.
const CATEGORIES: &str = "array bloom cms cuckoo json path-hash pathhash search tdigest topk";

/// Whether the lower-case `name` is a peer's command or `container|subcommand`.
pub(super) fn is_command(name: &[u8]) -> bool {
    commands().any(|known| known == name)
}

/// Whether the lower-case `name` is a peer's command that has subcommands.
pub(super) fn is_container(name: &[u8]) -> bool {
    commands().any(|known| matches!(known.strip_prefix(name), Some([b'|', ..])))
}

/// Whether the lower-case `name`, without its `@`, is a peer's category.
pub(super) fn is_category(name: &[u8]) -> bool {
    CATEGORIES.split(' ').any(|known| known.as_bytes() == name)
}

fn commands() -> impl Iterator<Item = &'static [u8]> {
    COMMANDS.iter().flat_map(|group| group.split(' ')).map(str::as_bytes)
}
