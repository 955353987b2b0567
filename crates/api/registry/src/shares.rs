//! The share that a namespace and a user get of what all pushes need.

use std::collections::HashMap;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use pontoon_distribution::records::NAMES_MAX;
use pontoon_image::ImageReference;
use pontoon_model::image_namespace::{registry_namespace, repository_namespace};

use crate::error::{RegistryError, RegistryResult};

/// Who pushes, and to which namespace.
#[derive(Clone, Copy)]
pub(crate) struct Pusher<'p> {
    pub namespace: &'p str,
    pub user: &'p str,
}

/// A number of places. A namespace gets a quarter of them, and a user half, in all namespaces
/// together. The last quarter is kept for those who have next to none, so that even many who have
/// their whole share leave room for another's push.
pub(crate) struct Pool {
    size: usize,
    /// For messages: what takes a place, and how to get one.
    what: &'static str,
    advice: &'static str,
    taken: Mutex<TakenPlaces>,
}

#[derive(Default)]
struct TakenPlaces {
    all: usize,
    by_namespace: HashMap<String, usize>,
    by_user: HashMap<String, usize>,
}

/// A place in a pool, until this is dropped.
pub(crate) struct Place {
    pool: Arc<Pool>,
    namespace: String,
    user: String,
}

impl Pool {
    pub(crate) fn new(size: usize, what: &'static str, advice: &'static str) -> Arc<Self> {
        Arc::new(Self { size, what, advice, taken: Mutex::default() })
    }

    pub(crate) fn take(self: &Arc<Self>, pusher: Pusher<'_>) -> RegistryResult<Place> {
        let mut taken = self.taken.lock();
        if let Some(why) = self.refusal(&taken, pusher) {
            let why = format!("{why}; {}", self.advice);
            return Err(RegistryError::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", why));
        }

        let (namespace, user) = (pusher.namespace.to_owned(), pusher.user.to_owned());
        taken.all += 1;
        *taken.by_namespace.entry(namespace.clone()).or_default() += 1;
        *taken.by_user.entry(user.clone()).or_default() += 1;
        Ok(Place { pool: Arc::clone(self), namespace, user })
    }

    fn refusal(&self, taken: &TakenPlaces, pusher: Pusher<'_>) -> Option<String> {
        let Self { size, what, .. } = *self;
        if taken.all >= size {
            return Some(format!("this manager has {size} {what}, which is the limit"));
        }

        let (namespace_share, user_share, when) = match size - taken.all > size / 4 {
            true => (size / 4, size / 2, ""),
            false => (size / 64, size / 64, " while the manager has little room"),
        };
        let holders = [
            ("namespace", pusher.namespace, &taken.by_namespace, namespace_share),
            ("user", pusher.user, &taken.by_user, user_share),
        ];
        holders.into_iter().find_map(|(kind, name, counts, share)| {
            let count = counts.get(name).filter(|count| **count >= share)?;
            Some(format!(
                "the {kind} {name} has {count} {what} on this manager, and its share is {share}{when}"
            ))
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = self.pool.taken.lock();
        taken.all -= 1;
        count_down(&mut taken.by_namespace, &self.namespace);
        count_down(&mut taken.by_user, &self.user);
    }
}

fn count_down(counts: &mut HashMap<String, usize>, name: &str) {
    match counts.get_mut(name) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(name)),
    }
}

/// A namespace gets a new tag as long as it has fewer than the cluster has names left. `names` are
/// those of all loaded images, and `port` is the registry's.
pub(crate) fn check_new_name(
    tag: &ImageReference,
    names: &[ImageReference],
    port: u16,
) -> RegistryResult<()> {
    let namespace = repository_namespace(tag.repository());
    let is_own = |name: &&ImageReference| registry_namespace(&name.name(), port) == Some(namespace);
    let own = names.iter().filter(is_own).count() as u64;
    let left = NAMES_MAX.saturating_sub(names.len() as u64);
    if own < left || names.contains(tag) {
        return Ok(());
    }
    Err(RegistryError::denied(format!(
        "the namespace {namespace} has {own} tags, and the cluster keeps its last {left} names of images for others; delete old tags"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes places until one is refused. Returns how many it has got, and the refusal.
    fn fill(
        pool: &Arc<Pool>,
        places: &mut Vec<Place>,
        [namespace, user]: [&str; 2],
    ) -> (usize, String) {
        let before = places.len();
        loop {
            match pool.take(Pusher { namespace, user }) {
                Ok(place) => places.push(place),
                Err(error) => return (places.len() - before, format!("{error:?}")),
            }
        }
    }

    fn pool() -> (Arc<Pool>, Vec<Place>) {
        (Pool::new(512, "uploads", "wait"), Vec::new())
    }

    #[test]
    fn a_namespace_gets_a_quarter_whoever_pushes_to_it() {
        let (pool, mut places) = pool();
        let (count, why) = fill(&pool, &mut places, ["shop", "a"]);
        assert_eq!(count, 128);
        let expected = "the namespace shop has 128 uploads on this manager, and its share is 128;";
        assert!(why.contains("429") && why.contains(expected), "{why}");
        assert_eq!(fill(&pool, &mut places, ["shop", "b"]).0, 0);
        assert_eq!(fill(&pool, &mut places, ["blog", "b"]).0, 128);
    }

    #[test]
    fn a_user_gets_half_in_all_namespaces_together() {
        let (pool, mut places) = pool();
        let filled = ["a", "b", "c"].map(|namespace| fill(&pool, &mut places, [namespace, "ci"]));
        assert_eq!([filled[0].0, filled[1].0, filled[2].0], [128, 128, 0]);
        assert!(filled[2].1.contains("the user ci has 256 uploads"), "{}", filled[2].1);
        assert_eq!(fill(&pool, &mut places, ["c", "other"]).0, 128);
    }

    #[test]
    fn the_last_quarter_is_for_those_who_have_few() {
        let (pool, mut places) = pool();
        let names = Vec::from_iter((0..20).map(|number| format!("n{number}")));
        let filled =
            Vec::from_iter(names.iter().map(|name| fill(&pool, &mut places, [name, name])));
        let counts = Vec::from_iter(filled.iter().map(|(count, _)| *count));
        assert_eq!(counts, [&[128; 3][..], &[8; 16], &[0]].concat());
        assert!(filled[3].1.contains("its share is 8 while the manager has little room"));
        assert!(filled[19].1.contains("this manager has 512 uploads"));
    }

    #[test]
    fn a_place_is_free_when_it_is_dropped() {
        let (pool, mut places) = pool();
        fill(&pool, &mut places, ["shop", "a"]);
        places.pop();
        assert_eq!(fill(&pool, &mut places, ["shop", "a"]).0, 1);

        places.clear();
        let taken = pool.taken.lock();
        assert_eq!((taken.all, taken.by_namespace.len(), taken.by_user.len()), (0, 0, 0));
    }

    #[test]
    fn a_namespace_leaves_as_many_names_as_it_has() {
        let name = |text: &str| text.parse::<ImageReference>().unwrap();
        let tags = (0..NAMES_MAX / 2).map(|tag| name(&format!("n1:6443/shop/web:{tag}")));
        let names = Vec::from_iter(tags);
        let check = |tag, names| check_new_name(&name(tag), names, 6443);

        check("n1:6443/shop/web:new", &names[1..]).unwrap();
        let refusal = check("n2:6443/shop/db:new", &names[..]).unwrap_err();
        assert!(format!("{refusal:?}").contains("the namespace shop has 5000 tags"));
        check("n1:6443/shop/web:0", &names[..]).unwrap();
        check("n1:6443/blog/web:new", &names[..]).unwrap();
    }
}
