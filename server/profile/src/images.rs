//! The ELF files mapped into this process, with their unwind tables and symbols.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use framehop::{ExplicitModuleSectionInfo, Module, Unwinder as _};
use object::{Object, ObjectSection, ObjectSymbol, ObjectSymbolTable, SymbolIndex, SymbolKind};

use crate::machine::{Cache, Registers, Unwinder};
use crate::sampler::read_memory;

const FRAMES_MAX: usize = 128;
/// The number of ELF symbols that the CPU profiler indexes before it yields the CPU, which a worker
/// may be waiting for.
const SYMBOLS_PER_YIELD: usize = 256;

pub struct Images {
    images: Vec<Image>,
    unwinder: Unwinder<Bytes>,
    cache: Cache,
}

struct Image {
    name: String,
    /// The address range at which the code of this executable or shared library is mapped.
    code: Range<u64>,
    /// The contents of the executable or shared library. Empty if the file cannot be read, for
    /// example because it was replaced.
    file: Bytes,
    /// Maps the start address in memory of each function in this executable or shared library to
    /// the length of its code and its ELF symbol table index.
    functions: BTreeMap<u64, (u32, u32)>,
}

impl Images {
    pub fn of_process() -> io::Result<Images> {
        let mut all = Images { images: Vec::new(), unwinder: Unwinder::new(), cache: Cache::new() };
        let maps = std::fs::read("/proc/self/maps")?;
        for (code, offset, path) in String::from_utf8_lossy(&maps).lines().filter_map(code_mapping)
        {
            let name = path.rsplit('/').next().unwrap_or(path).trim_matches(['[', ']']).to_owned();
            let file = open(path, &code).unwrap_or_default();
            let mut image = Image { name, code, file, functions: BTreeMap::new() };
            if let Some(module) = image.read_tables(offset) {
                all.unwinder.add_module(module);
            }
            all.images.push(image);
        }
        Ok(all)
    }

    /// Unwinds the stack copy of a CPU profiler sample. Returns the start address of each frame's
    /// function, innermost first. All frames without a symbol in one executable or library share
    /// one address.
    pub fn unwind(&mut self, registers: Registers, stack: &[u8]) -> Vec<u64> {
        let mut read = |address: u64| {
            let at = address.checked_sub(registers.stack_start());
            let word = at.and_then(|at| stack.get(at as usize..)?.first_chunk());
            word.map(|word| u64::from_ne_bytes(*word)).ok_or(())
        };
        let Registers { instruction, frame } = registers;
        let mut frames = self.unwinder.iter_frames(instruction, frame, &mut self.cache, &mut read);
        let next = || {
            let address = frames.next().ok()??.address_for_lookup();
            let image = self.images.iter().find(|image| image.code.contains(&address))?;
            let before = image.functions.range(..=address).next_back();
            let function =
                before.filter(|(start, (length, _))| address - **start < u64::from(*length));
            Some(function.map_or(image.code.end - 1, |(start, _)| *start))
        };
        std::iter::from_fn(next).take(FRAMES_MAX).collect()
    }

    /// Returns the demangled function name for an address from [`Images::unwind`], or the library's
    /// name in brackets if it has no symbol. Semicolons are replaced, because they separate frames
    /// in a folded stack.
    pub fn name_of(&self, function: u64) -> String {
        let image = self.images.iter().find(|image| image.code.contains(&function));
        let name = image
            .map(|image| image.symbol_at(function).unwrap_or_else(|| format!("[{}]", image.name)));
        name.unwrap_or_default().replace(';', ",")
    }
}

impl Image {
    /// Indexes the function symbols of this ELF executable or library and returns its unwind
    /// tables, or `None` if it cannot be parsed. `offset` is the file offset of the executable
    /// mapping.
    fn read_tables(&mut self, offset: u64) -> Option<Module<Bytes>> {
        let elf = object::File::parse(&*self.file).ok()?;
        let text = elf.section_by_name(".text")?;
        let text_in_memory = self.code.start + text.file_range()?.0.checked_sub(offset)?;
        let bias = text_in_memory.wrapping_sub(text.address());
        for (at, symbol) in symbols_of(&elf).iter().flat_map(|table| table.symbols()).enumerate() {
            if symbol.kind() == SymbolKind::Text && symbol.size() > 0 {
                let function = (symbol.size() as u32, symbol.index().0 as u32);
                self.functions.insert(symbol.address().wrapping_add(bias), function);
            }
            if at % SYMBOLS_PER_YIELD == 0 {
                std::thread::yield_now();
            }
        }
        let range = |name| {
            elf.section_by_name(name)
                .map(|section| section.address()..section.address() + section.size())
        };
        let data = |name| Some(self.file.slice_ref(elf.section_by_name(name)?.data().ok()?));
        let sections = ExplicitModuleSectionInfo {
            text_svma: range(".text"),
            got_svma: range(".got"),
            eh_frame_svma: range(".eh_frame"),
            eh_frame: data(".eh_frame"),
            eh_frame_hdr_svma: range(".eh_frame_hdr"),
            eh_frame_hdr: data(".eh_frame_hdr"),
            ..Default::default()
        };
        Some(Module::new(self.name.clone(), self.code.clone(), bias, sections))
    }

    fn symbol_at(&self, start: u64) -> Option<String> {
        let (_, index) = self.functions.get(&start)?;
        let elf = object::File::parse(&*self.file).ok()?;
        let symbol = symbols_of(&elf)?.symbol_by_index(SymbolIndex(*index as usize)).ok()?;
        Some(format!("{:#}", rustc_demangle::demangle(symbol.name().ok()?)))
    }
}

fn symbols_of<'d, 'f>(elf: &'f object::File<'d>) -> Option<object::SymbolTable<'d, 'f>> {
    elf.symbol_table().or_else(|| elf.dynamic_symbol_table())
}

/// Parses a line of `/proc/self/maps` into its address range, file offset and path. Returns `None`
/// unless the mapping is executable.
fn code_mapping(line: &str) -> Option<(Range<u64>, u64, &str)> {
    let mut words = line.splitn(6, ' ');
    let (start, end) = words.next()?.split_once('-')?;
    words.next().filter(|permissions| permissions.starts_with("r-x"))?;
    let number = |hex| u64::from_str_radix(hex, 16).ok();
    Some((number(start)?..number(end)?, number(words.next()?)?, words.nth(2)?.trim()))
}

fn open(path: &str, code: &Range<u64>) -> io::Result<Bytes> {
    if path == "[vdso]" {
        let mut bytes = vec![0; (code.end - code.start) as usize];
        return read_memory(code.start, &mut bytes).map(|_| bytes.into());
    }
    // After an upgrade the program's path refers to a different file, so open `/proc/self/exe`.
    let is_program = code.contains(&(open as *const () as u64));
    let file = File::open(if is_program { "/proc/self/exe" } else { path })?;
    // SAFETY: the process already executes this file from a mapping, so modifying it in place would
    // crash the process anyway.
    unsafe { memmap2::Mmap::map(&file) }.map(Bytes::from_owner)
}
