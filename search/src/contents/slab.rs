//! Numbered items, in copy-on-write groups. A new item gets the lowest free number.

use std::sync::Arc;

use ringfort_collections::cow::CopyOnWrite;
use ringfort_collections::pool::Pool;
use roaring::RoaringBitmap;

/// The second level keeps a clone cheap: it takes one step for this many items.
const GROUP: u32 = 4096;

#[derive(Clone)]
pub struct Slab<T> {
    groups: Vec<CopyOnWrite<Pool<Option<T>>>>,
    /// The numbers below `end` that have no item.
    free: Arc<RoaringBitmap>,
    end: u32,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Slab { groups: Vec::new(), free: Arc::default(), end: 0 }
    }
}

impl<T: Clone> Slab<T> {
    pub fn len(&self) -> usize {
        self.end as usize - self.free.len() as usize
    }

    pub fn memory_bytes(&self) -> usize {
        self.end as usize * size_of::<Option<T>>()
    }

    /// Returns the number that the next item will get.
    pub fn next_number(&self) -> u32 {
        self.free.min().unwrap_or(self.end)
    }

    pub fn insert(&mut self, item: T) -> u32 {
        let number = self.next_number();
        if number < self.end {
            Arc::make_mut(&mut self.free).remove(number);
            *self.slot(number) = Some(item);
            return number;
        }
        if number.is_multiple_of(GROUP) {
            self.groups.push(CopyOnWrite::default());
        }
        self.groups[(number / GROUP) as usize].to_mut().push(Some(item));
        self.end += 1;
        number
    }

    pub fn remove(&mut self, number: u32) -> T {
        let item = self.slot(number).take().expect("the number is in use");
        let free = Arc::make_mut(&mut self.free);
        free.insert(number);
        while self.end > 0 && free.remove(self.end - 1) {
            self.end -= 1;
            self.groups[(self.end / GROUP) as usize].to_mut().pop();
            self.groups.truncate(self.end.div_ceil(GROUP) as usize);
        }
        item
    }

    fn slot(&mut self, number: u32) -> &mut Option<T> {
        &mut self.groups[(number / GROUP) as usize].to_mut()[number % GROUP]
    }

    #[inline]
    pub fn get(&self, number: u32) -> &T {
        self.groups[(number / GROUP) as usize][number % GROUP]
            .as_ref()
            .expect("the number is in use")
    }

    pub fn get_mut(&mut self, number: u32) -> &mut T {
        self.slot(number).as_mut().expect("the number is in use")
    }
}
