//! Places the nodes of a graph in the plane, so that their distances resemble those along its edges.
//! The method is stress majorization, and the same graph always gets the same places.

use std::collections::VecDeque;

pub(super) type Point = (f64, f64);

const ROUNDS: usize = 150;

/// Returns a place for each node. An edge is about one unit long, and no coordinate is negative.
pub(super) fn places(nodes: usize, edges: &[(usize, usize)]) -> Vec<Point> {
    let distances = distances(nodes, edges);
    let mut places = first_guess(&distances);
    for _ in 0..ROUNDS {
        for node in 0..nodes {
            places[node] = best_place(node, &places, &distances[node]);
        }
    }
    let left = places.iter().map(|(x, _)| *x).fold(f64::MAX, f64::min);
    let top = places.iter().map(|(_, y)| *y).fold(f64::MAX, f64::min);
    places
        .into_iter()
        .map(|(x, y)| (x - left, y - top))
        .collect()
}

/// Counts the edges between each two nodes. Those without a path are as far apart as the farthest pair.
fn distances(nodes: usize, edges: &[(usize, usize)]) -> Vec<Vec<f64>> {
    let mut neighbours = vec![Vec::new(); nodes];
    for &(left, right) in edges {
        neighbours[left].push(right);
        neighbours[right].push(left);
    }
    let steps_from = |start: usize| {
        let mut steps = vec![None; nodes];
        let mut queue = VecDeque::from([(start, 0_u32)]);
        while let Some((node, count)) = queue.pop_front() {
            if steps[node].is_none() {
                steps[node] = Some(count);
                queue.extend(neighbours[node].iter().map(|next| (*next, count + 1)));
            }
        }
        steps
    };
    let steps = Vec::from_iter((0..nodes).map(steps_from));
    let longest_path = steps.iter().flatten().flatten().copied().fold(2, u32::max);
    let filled = |row: &Vec<Option<u32>>| {
        row.iter()
            .map(|count| f64::from(count.unwrap_or(longest_path)))
            .collect()
    };
    steps.iter().map(filled).collect()
}

/// Lays the longest path from left to right, and spreads the rest by its distance from a third node.
fn first_guess(distances: &[Vec<f64>]) -> Vec<Point> {
    let nodes = 0..distances.len();
    let farthest = |score: &dyn Fn(usize) -> f64| {
        nodes
            .clone()
            .rev()
            .max_by(|left, right| score(*left).total_cmp(&score(*right)))
            .unwrap_or(0)
    };
    let east = farthest(&|node| distances[0][node]);
    let west = farthest(&|node| distances[east][node]);
    let south = farthest(&|node| distances[east][node].min(distances[west][node]));
    let place = |node: usize| {
        // Nodes with the same distances must not start at the same place.
        let (shift_x, shift_y) = (node as f64).sin_cos();
        let x = (distances[west][node] - distances[east][node]) / 2.0;
        (
            x + shift_x / 10.0,
            shift_y / 10.0 - distances[south][node] / 2.0,
        )
    };
    nodes.clone().map(place).collect()
}

/// Returns the weighted mean of the places at which each other node wants this one.
fn best_place(node: usize, places: &[Point], distances: &[f64]) -> Point {
    let (x, y) = places[node];
    let (mut sum_x, mut sum_y, mut weights) = (0.0, 0.0, 0.0);
    for (&(other_x, other_y), &wanted) in places
        .iter()
        .zip(distances)
        .filter(|(_, wanted)| **wanted > 0.0)
    {
        let stretch = wanted / (x - other_x).hypot(y - other_y).max(f64::EPSILON);
        let weight = wanted.powi(-2);
        sum_x += weight * (other_x + stretch * (x - other_x));
        sum_y += weight * (other_y + stretch * (y - other_y));
        weights += weight;
    }
    match weights > 0.0 {
        true => (sum_x / weights, sum_y / weights),
        false => (x, y),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn edges_are_about_one_unit_long_and_no_nodes_overlap() {
        let ring = Vec::from_iter((0..12).map(|node| (node, (node + 1) % 12)));
        let star = Vec::from_iter((1..6).map(|node| (0, node)));
        let line = Vec::from_iter((1..7).map(|node| (node - 1, node)));
        for (nodes, edges) in [
            (12, ring),
            (6, star),
            (7, line),
            (4, vec![(0, 1)]),
            (1, vec![]),
        ] {
            let places = places(nodes, &edges);
            let distance = |left: usize, right: usize| {
                (places[left].0 - places[right].0).hypot(places[left].1 - places[right].1)
            };
            for (left, right) in edges {
                assert!((0.7..1.5).contains(&distance(left, right)), "{places:?}");
            }
            for left in 0..nodes {
                assert!(places[left].0 >= 0.0 && places[left].1 >= 0.0, "{places:?}");
                assert!(
                    (0..left).all(|right| distance(left, right) > 0.7),
                    "{places:?}"
                );
            }
        }
    }
}
