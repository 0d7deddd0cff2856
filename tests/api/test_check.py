"""Plants breaks in a small workspace."""

import unittest

from api import listing
from api.check import RELEASED, problems
from api.paths import Binding, Path, public_paths

SOURCE = """
pub struct Point { pub x: u32 }
#[derive(Clone)] #[non_exhaustive] pub struct Options { pub size: u32 }
pub enum Kind { Plain, Sized(u32) }
pub trait Store { fn get(&self) -> u32; }
impl Point { pub fn shift(&self, by: std::time::Duration) -> Point { *self } }
impl Default for Point { fn default() -> Self { Self { x: 0 } } }
pub const LIMIT: u32 = 1;
#[doc(hidden)] pub mod internal { pub fn secret() {} }
#[cfg(test)] pub fn fixture() {}
"""
LINKS = "pub mod erase { pub struct Erased(u8); impl Erased { pub fn follow_links%s {} } }"
LINKS_AE71A2DC = LINKS % "(&mut self, asked: &Self, links: Bytes) -> Result<()>"
LINKS_C9D1DDDE = LINKS % "(&mut self, links: Bytes) -> Result<bool>"


def tree(history: str, client: str = "") -> dict[Path, Binding]:
    files = {"Cargo.toml": 'workspace.members = ["history", "client"]'}
    for name, source in {"history": history, "client": client}.items():
        files |= {f"{name}/Cargo.toml": f'package.name = "featureops-{name}"', f"{name}/src/lib.rs": source}
    return public_paths({path: content.encode() for path, content in files.items()}.get)


def check(releases: list[str], history: str, client: str = "", accepted: dict[str, str] | None = None) -> str:
    released = listing.parse(listing.render(listing.union(map(tree, releases))))
    return "\n".join(problems(released, tree(history, client), {"a reason": accepted or {}}))


class Check(unittest.TestCase):
    def test_breaks_fail(self) -> None:
        for before, after, message in [
            ("pub const", "const", "LIMIT changed"),
            ("pub const", "#[cfg(test)] pub const", "LIMIT changed"),
            ("pub fn shift", "pub(crate) fn shift", "shift() changed"),
            ("std::time::Duration", "u64", "fn(&self, u64) -> Self"),
            ("pub x: u32", "pub x: u64", "Point::.x changed"),
            ("pub x: u32", "pub x: u32, y: u32", "not exhaustive"),
            ("pub x: u32", "pub x: u32, #[doc(hidden)] pub y: u32", "Point::{} changed"),
            ("Plain,", "Plain, Other,", "Kind::{} changed"),
            ("Sized(u32)", "Sized(u32, u32)", "Kind::Sized changed"),
            ("pub enum", "#[non_exhaustive] pub enum", "not exhaustive"),
            ("fn get", "fn put(&self); fn get", "Store::{} changed"),
            ("#[derive(Clone)]", "", "+Clone changed"),
            ("impl Default for", "impl Other for", "+Default changed"),
            ("pub const", "pub fn fresh() {} pub const", "fresh() is new"),
            ("pub const", "pub use internal::secret; pub const", "secret() is new"),
        ]:
            with self.subTest(after):
                self.assertIn(message, check([SOURCE], SOURCE.replace(before, after)))

    def test_compatible_changes_pass(self) -> None:
        for before, after in [
            ("by: std::time::Duration) -> Point", "mut amount: Duration,) -> Self"),
            ("pub fn shift", "pub const fn shift"),
            ("pub size: u32", "pub size: u32, #[doc(hidden)] pub more: u32"),
            ("pub fn secret() {}", "pub fn other() {}"),
            ("pub fn fixture", "pub fn other"),
            ("pub const", "#[doc(hidden)] pub const"),
        ]:
            with self.subTest(after):
                self.assertEqual(check([SOURCE], SOURCE.replace(before, after), "pub fn fresh() {}"), "")

    def test_moved_items_are_followed(self) -> None:
        rest = "pub use featureops_client::{Kind, LIMIT, Options, Store};"
        for exports, name in [
            ("pub use featureops_client::*;", "Point"),
            (rest + "pub use featureops_client::Spot as Point;", "Spot"),
            (rest + "use featureops_client::{self as c}; pub type Point = c::Spot;", "Spot"),
        ]:
            with self.subTest(exports):
                moved = SOURCE.replace("Point", name)
                self.assertEqual(check([SOURCE], exports, moved), "")
                self.assertIn("shift() changed", check([SOURCE], exports, moved.replace("&self, by", "self, by")))

    def test_the_older_of_two_releases_holds(self) -> None:
        releases = [LINKS_AE71A2DC, LINKS_C9D1DDDE]
        self.assertEqual(check(releases, LINKS_AE71A2DC), "")
        self.assertIn("featureops_history::erase::Erased::follow_links() changed", check(releases, LINKS_C9D1DDDE))
        path = ("featureops_history", "erase", "Erased", "follow_links()")
        self.assertEqual(listing.parse(RELEASED.read_text())[path], tree(LINKS_AE71A2DC)[path].item.signature)

    def test_an_exception_accepts_one_signature(self) -> None:
        accepted = {"featureops_history::LIMIT": "const u64"}
        self.assertEqual(check([SOURCE], SOURCE.replace("LIMIT: u32", "LIMIT: u64"), accepted=accepted), "")
        self.assertIn("LIMIT changed", check([SOURCE], SOURCE.replace("LIMIT: u32", "LIMIT: u8"), accepted=accepted))
        self.assertIn("no longer matches", check([SOURCE], SOURCE, accepted=accepted))
