//! Compact sketches of a set of digests, from which two stores compute their difference. This is the rateless
//! invertible Bloom lookup table of Yang, Gilad and Alizadeh, "Practical Rateless Set Reconciliation", SIGCOMM 2024. No
//! I/O.
//!
//! Each cell holds the XOR of some elements, the XOR of their checksums, and their count. The first cell covers all
//! elements, and later cells cover progressively fewer. Subtracting two sketches cancels the common elements. A cell
//! with one remaining element (a pure cell) reveals it, and removing that element from other cells yields more pure
//! cells. About 1.4 cells per difference suffice, regardless of set size. If decoding fails, the caller requests more
//! cells.

use domain::Digest;

/// The first 16 bytes of a digest. The full digest is looked up in the replicated state.
pub type Element = u128;

/// A summary of a subset of the elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    /// The XOR of the elements.
    pub sum: Element,
    /// The XOR of their checksums.
    pub check: u32,
    /// The number of elements. In a difference, ours minus theirs.
    pub count: i64,
}

pub fn element(digest: &Digest) -> Element {
    let mut first = [0; 16];
    first.copy_from_slice(&digest.raw()[..16]);
    Element::from_be_bytes(first)
}

fn mix(mut value: u64) -> u64 {
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

fn halves(element: Element) -> (u64, u64) {
    ((element >> 64) as u64, element as u64)
}

/// Distinguishes a single element from the XOR of several.
fn checksum(element: Element) -> u32 {
    let (high, low) = halves(element);
    (mix(high ^ 0x9e37_79b9_7f4a_7c15).rotate_left(21) ^ mix(low)) as u32
}

/// The indices of an element's cells, ascending. The probability of cell i is 1 / (1 + i / 2).
fn cell_indices(element: Element) -> impl Iterator<Item = usize> {
    let (high, low) = halves(element);
    // A multiplicative generator needs an odd seed.
    let (mut random, mut next) = (mix(high.rotate_left(32) ^ low) | 1, 0u64);
    std::iter::from_fn(move || {
        let index = usize::try_from(next).ok()?;
        random = random.wrapping_mul(0xda94_2042_e4dd_58b5);
        let spread = 4_294_967_296.0 / ((random as f64) + 1.0).sqrt() - 1.0;
        let step = ((next as f64 + 1.5) * spread).ceil().max(1.0);
        // A huge step is past the end of any sketch, so its exact value does not matter.
        next = next.saturating_add(if step < 1e15 { step as u64 } else { u64::MAX });
        Some(index)
    })
}

/// A prefix of a set's unbounded sequence of cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sketch {
    cells: Vec<Cell>,
}

impl Sketch {
    /// A sketch of the empty set.
    pub fn new(cells: usize) -> Self {
        Sketch { cells: vec![Cell::default(); cells] }
    }

    pub fn cells(&self) -> &[Cell] {
        &self.cells
    }

    /// Inserts or removes an element.
    pub fn update(&mut self, element: Element, is_insert: bool) {
        let check = checksum(element);
        for index in cell_indices(element) {
            let Some(cell) = self.cells.get_mut(index) else { return };
            cell.sum ^= element;
            cell.check ^= check;
            cell.count += if is_insert { 1 } else { -1 };
        }
    }
}

/// The symmetric difference of two sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Elements of ours that they lack.
    pub ours: Vec<Element>,
    /// Elements of theirs that we lack.
    pub theirs: Vec<Element>,
}

/// Decodes the difference from the cells that both sketches have. None if there are too few.
pub fn difference(ours: &[Cell], theirs: &[Cell]) -> Option<Difference> {
    let mut cells: Vec<Cell> = ours.iter().zip(theirs).map(|(ours, theirs)| subtract(ours, theirs)).collect();
    let mut found = Difference::default();
    let mut pure: Vec<usize> = (0..cells.len()).filter(|index| is_pure(&cells[*index])).collect();
    while let Some(index) = pure.pop() {
        let cell = cells[index];
        if !is_pure(&cell) {
            continue;
        }
        // A checksum collision could otherwise make this loop endless.
        if found.ours.len() + found.theirs.len() > cells.len() {
            return None;
        }
        let side = if cell.count > 0 { &mut found.ours } else { &mut found.theirs };
        side.push(cell.sum);
        for index in cell_indices(cell.sum) {
            let Some(other) = cells.get_mut(index) else { break };
            *other = subtract(other, &cell);
            if is_pure(other) {
                pure.push(index);
            }
        }
    }
    cells.iter().all(|cell| *cell == Cell::default()).then_some(found)
}

fn subtract(ours: &Cell, theirs: &Cell) -> Cell {
    Cell { sum: ours.sum ^ theirs.sum, check: ours.check ^ theirs.check, count: ours.count - theirs.count }
}

fn is_pure(cell: &Cell) -> bool {
    cell.count.abs() == 1 && cell.check == checksum(cell.sum)
}

const ESTIMATE_CELLS: usize = 64;

/// The expected fraction of all elements in each of the first cells. In [`cell_indices`], the step after index p is at
/// most k with probability 1 - ((p + 1.5) / (p + 1.5 + k))². The paper's 1 / (1 + p / 2) is off by a few hundredths in
/// the first cells.
fn cell_fractions(cells: usize) -> Vec<f64> {
    let beyond = |from: usize, steps: usize| {
        let base = from as f64 + 1.5;
        (base / (base + steps as f64)).powi(2)
    };
    let mut fractions = vec![1.0];
    for index in 1..cells {
        let from =
            |(from, fraction): (usize, &f64)| fraction * (beyond(from, index - from - 1) - beyond(from, index - from));
        fractions.push(fractions.iter().enumerate().map(from).sum());
    }
    fractions
}

/// Estimates the number of differences after decoding failed. The result is at least a third of the cell count.
pub fn estimate(ours: &[Cell], theirs: &[Cell]) -> usize {
    let surplus = ours.iter().zip(theirs).next().map_or(0, |(ours, theirs)| ours.count - theirs.count) as f64;
    // Each differing element adds +1 or -1 to a random subset of cells. The difference in set size gives each cell's
    // expected count, and the variance around it is proportional to the number of differences.
    let cells = ours.len().min(theirs.len());
    let fractions = cell_fractions(cells.min(ESTIMATE_CELLS));
    let samples = ours.iter().zip(theirs).zip(&fractions).skip(1).map(|((ours, theirs), fraction)| {
        let count = (ours.count - theirs.count) as f64;
        (count - fraction * surplus).powi(2) / (fraction * (1.0 - fraction))
    });
    let mean = samples.sum::<f64>() / fractions.len().saturating_sub(1).max(1) as f64;
    (mean.max(surplus.abs()) as usize).max(cells / 3 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(number: u64) -> Element {
        Element::from(mix(number)) << 64 | Element::from(mix(!number))
    }

    fn sketch(cells: usize, elements: impl Iterator<Item = u64>) -> Sketch {
        let mut sketch = Sketch::new(cells);
        elements.for_each(|number| sketch.update(numbered(number), true));
        sketch
    }

    /// The cells needed to decode this many differences, half of them on each side.
    fn cells_needed(differences: u64, seed: u64) -> usize {
        let base = seed << 32;
        let limit = usize::try_from(differences * 4 + 20).unwrap();
        let ours = sketch(limit, base..base + 5_000);
        let moved = differences / 2;
        let theirs = sketch(limit, base + moved..base + 5_000 + differences - moved);
        let decode = |cells: usize| difference(&ours.cells()[..cells], &theirs.cells()[..cells]);
        let needed = (1..=limit).step_by((limit / 200).max(1)).find(|cells| decode(*cells).is_some());
        let needed = needed.expect("four cells for each difference are enough");
        let Difference { ours, theirs } = decode(needed).unwrap();
        assert_eq!((ours.len() as u64, theirs.len() as u64), (moved, differences - moved));
        assert!(ours.iter().all(|element| (base..base + moved).any(|number| numbered(number) == *element)));
        needed
    }

    #[test]
    fn cells_needed_are_proportional_to_differences() {
        assert_eq!(cells_needed(0, 1), 1);
        for (differences, limit) in [(10, 2.6), (100, 1.9), (1_000, 1.6)] {
            let rounds = 10;
            let cells: usize = (0..rounds).map(|seed| cells_needed(differences, seed)).sum();
            let mean = cells as f64 / (rounds * differences) as f64;
            println!("{differences} differences: {mean:.2} cells each");
            assert!(mean < limit, "{differences} differences take {mean:.2} cells each");
        }
    }

    #[test]
    fn removal_undoes_insertion() {
        let mut changed = sketch(64, 0..100);
        (50..100).for_each(|number| changed.update(numbered(number), false));
        assert_eq!(changed, sketch(64, 0..50));
    }

    #[test]
    fn estimate_is_within_factor_of_two() {
        // Split the differences evenly, and also put all on one side, as after a member's outage.
        for (differences, left) in [50_u64, 500, 5_000, 50_000].into_iter().flat_map(|all| [(all, all / 2), (all, 0)]) {
            let (ours, theirs) = (sketch(16, 0..60_000), sketch(16, left..60_000 + differences - left));
            let estimate = estimate(ours.cells(), theirs.cells()) as u64;
            println!("{differences} differences, estimated as {estimate}");
            assert!((differences / 2..=differences * 2).contains(&estimate), "{differences}: {estimate}");
        }
    }
}
