//! Finds a place for each point's label, so that it covers no other label, no point, no line and no
//! legend. All numbers are pixels.

use std::ops::Range;

/// A point's dot reaches so far from its centre.
const DOT: i32 = 5;

#[derive(Clone, Debug)]
pub(super) struct Rectangle {
    pub(super) x: Range<i32>,
    pub(super) y: Range<i32>,
}

impl Rectangle {
    /// The room that a text needs at most, with its upper left corner at `(x, y)`.
    pub(super) fn of_text((x, y): (i32, i32), text: &str, font_size: u32) -> Rectangle {
        // A digit of common fonts is under two thirds as wide as the font's size.
        let width = text.chars().count() as i32 * font_size as i32 * 2 / 3;
        Rectangle { x: x..x + width, y: y..y + font_size as i32 }
    }

    fn overlaps(&self, other: &Rectangle) -> bool {
        let overlap = |a: &Range<i32>, b: &Range<i32>| a.start < b.end && b.start < a.end;
        overlap(&self.x, &other.x) && overlap(&self.y, &other.y)
    }

    fn contains(&self, other: &Rectangle) -> bool {
        let contains = |a: &Range<i32>, b: &Range<i32>| a.start <= b.start && b.end <= a.end;
        contains(&self.x, &other.x) && contains(&self.y, &other.y)
    }
}

/// The part of a panel that is still free.
pub(super) struct Room {
    bounds: Rectangle,
    taken: Vec<Rectangle>,
}

impl Room {
    pub(super) fn new(bounds: Rectangle, legend: Rectangle, points: &[(i32, i32)]) -> Room {
        let dot = |&(x, y): &(i32, i32)| Rectangle { x: x - DOT..x + DOT, y: y - DOT..y + DOT };
        Room { bounds, taken: points.iter().map(dot).chain([legend]).collect() }
    }

    /// Keeps labels off the straight line between two points.
    pub(super) fn take_line(&mut self, from: (i32, i32), to: (i32, i32)) {
        let (width, height) = (to.0 - from.0, to.1 - from.1);
        let steps = width.abs().max(height.abs());
        self.taken.extend((0..steps).map(|step| {
            let (x, y) = (from.0 + width * step / steps, from.1 + height * step / steps);
            Rectangle { x: x - 1..x + 1, y: y - 1..y + 1 }
        }));
    }

    /// Takes the first free place beside a point, and returns its offset from the point. `None` if
    /// all are taken: a label further away could pass for that of another point.
    pub(super) fn place(&mut self, point: (i32, i32), text: &str, size: u32) -> Option<(i32, i32)> {
        let Rectangle { x, y } = Rectangle::of_text((0, 0), text, size);
        let (width, height, gap) = (x.end, y.end, DOT + 2);
        let (right, left, centred) = (gap, -gap - width, -width / 2);
        let (above, below, level) = (-gap - height, gap, -height / 2);
        let offsets = [
            (right, level),
            (left, level),
            (centred, above),
            (centred, below),
            (right, -height),
            (right, 0),
            (left, -height),
            (left, 0),
            (0, above),
            (0, below),
            (-width, above),
            (-width, below),
        ];
        let at = |(x, y): (i32, i32)| Rectangle::of_text((point.0 + x, point.1 + y), text, size);
        let offset = offsets.into_iter().find(|offset| {
            let label = at(*offset);
            self.bounds.contains(&label) && !self.taken.iter().any(|other| other.overlaps(&label))
        })?;
        self.taken.push(at(offset));
        Some(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_of_crowded_points_overlap_nothing() {
        let points: Vec<_> = (0..30).map(|i| (100 + i % 3, 100 + 2 * (i / 3))).collect();
        let bounds = Rectangle { x: 0..200, y: 0..200 };
        let mut room = Room::new(bounds, Rectangle { x: 0..90, y: 0..100 }, &points);
        let before = room.taken.len();
        let placed = points.iter().filter_map(|point| room.place(*point, "256", 11)).count();
        assert!((3..30).contains(&placed), "{placed}");
        for (index, label) in room.taken.iter().enumerate().skip(before) {
            assert!(!room.taken[..index].iter().any(|other| other.overlaps(label)), "{label:?}");
        }
    }

    #[test]
    fn a_label_stands_above_a_level_line() {
        let bounds = Rectangle { x: 0..200, y: 0..200 };
        let mut room = Room::new(bounds, Rectangle { x: 0..1, y: 0..1 }, &[(100, 100)]);
        room.take_line((10, 100), (190, 100));
        let (_, y) = room.place((100, 100), "16", 11).unwrap();
        assert!(y + 11 < 0, "{y}");
    }
}
