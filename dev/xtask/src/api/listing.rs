//! Lists what a program can rely on at each public path, from rustdoc's JSON.
//!
//! | fact | what relies on it |
//! |---|---|
//! | the kind of item, with its signature or type | every use |
//! | `impl …`, `const`, `dyn` | a trait bound, a constant expression, a trait object |
//! | `exactly {…}` | a literal, or a pattern without `..` or `_` |
//! | `requires {…}` | an implementation of the trait |
//! | `= PATH` | a re-export being the same item |

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::signature::{Renderer, each, text, variant};

/// The facts at each path.
pub(super) type Listing = BTreeMap<String, BTreeSet<String>>;

/// Traits that no stable program can name.
const UNSTABLE: [&str; 4] = ["Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin"];

/// Which side of a comparison a listing is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// Without `#[doc(hidden)]` items, and with a re-exported item's members at its first path only.
    Promised,
    /// Everything that compiles.
    Offered,
}

/// An item and the JSON of its crate.
#[derive(Clone, Copy)]
struct Item<'a> {
    krate: &'a Value,
    json: &'a Value,
}

impl<'a> Item<'a> {
    fn of(krate: &'a Value, id: &Value) -> Option<Self> {
        krate["index"].get(id.to_string()).map(|json| Item { krate, json })
    }

    fn all(self, ids: &'a Value) -> impl Iterator<Item = Self> {
        each(ids).filter_map(move |id| Item::of(self.krate, id))
    }

    fn name(self) -> &'a str {
        text(&self.json["name"])
    }

    fn inner(self) -> (&'a str, &'a Value) {
        variant(&self.json["inner"])
    }

    fn renderer(self) -> Renderer<'a> {
        Renderer(&self.krate["paths"])
    }

    fn is_hidden(self) -> bool {
        each(&self.json["attrs"]).any(|attribute| attribute["other"] == "#[doc(hidden)]")
    }

    fn is_exhaustive(self) -> bool {
        !each(&self.json["attrs"]).any(|attribute| attribute == "non_exhaustive")
    }
}

/// Lists the crates in the order given.
pub(super) fn of(crates: &[Value], side: Side) -> Listing {
    let mut walk = Walk { crates, side, listing: Listing::new(), paths: BTreeMap::new(), open: Vec::new() };
    for root in crates.iter().filter_map(|krate| Item::of(krate, &krate["root"])) {
        walk.export(root, root.name());
    }
    for paths in std::mem::take(&mut walk.paths).values() {
        let originals = if side == Side::Promised { &paths[..1] } else { &paths[..] };
        for (path, original) in paths.iter().flat_map(|path| originals.iter().map(move |other| (path, other)))
        {
            if path != original {
                walk.add(path, format!("= {original}"));
            }
        }
    }
    walk.listing
}

struct Walk<'a> {
    crates: &'a [Value],
    side: Side,
    listing: Listing,
    /// The paths at which each item is exported.
    paths: BTreeMap<*const Value, Vec<String>>,
    /// The modules being listed: one may re-export its parent.
    open: Vec<*const Value>,
}

impl<'a> Walk<'a> {
    fn add(&mut self, path: &str, fact: impl Into<String>) {
        self.listing.entry(path.to_owned()).or_default().insert(fact.into());
    }

    fn skips(&self, item: Item<'_>) -> bool {
        self.side == Side::Promised && item.is_hidden()
    }

    /// The item that `from` refers to by `id`, if one of the listed crates defines it.
    fn resolve(&self, from: Item<'a>, id: &Value) -> Option<Item<'a>> {
        Item::of(from.krate, id).or_else(|| {
            let wanted = from.krate["paths"].get(id.to_string())?;
            let is_it = |it: &Value| {
                it["crate_id"] == 0 && it["path"] == wanted["path"] && it["kind"] == wanted["kind"]
            };
            self.crates.iter().find_map(|krate| {
                let (id, _) = krate["paths"].as_object()?.iter().find(|(_, summary)| is_it(summary))?;
                Some(Item { krate, json: krate["index"].get(id)? })
            })
        })
    }

    fn export(&mut self, item: Item<'a>, path: &str) {
        if self.skips(item) {
            return;
        }
        if item.inner().0 == "module" {
            self.add(path, "mod");
            return self.contents(item, path);
        }
        let paths = self.paths.entry(item.json).or_default();
        paths.push(path.to_owned());
        if paths.len() == 1 || self.side == Side::Offered {
            self.describe(item, path);
        }
    }

    /// The items of a module, or the variants of an enum that a glob imports.
    fn contents(&mut self, module: Item<'a>, path: &str) {
        if self.open.contains(&std::ptr::from_ref(module.json)) {
            return;
        }
        self.open.push(module.json);
        let inner = module.inner().1;
        for item in module.all(&inner["items"]).chain(module.all(&inner["variants"])) {
            match item.inner() {
                _ if self.skips(item) => {}
                ("use", import) => {
                    let name = format!("{path}::{}", text(&import["name"]));
                    match self.resolve(item, &import["id"]) {
                        Some(source) if import["is_glob"] == true => self.contents(source, path),
                        Some(source) => self.export(source, &name),
                        None => self.add(&name, format!("use {}", text(&import["source"]))),
                    }
                }
                _ => self.export(item, &format!("{path}::{}", item.name())),
            }
        }
        self.open.pop();
    }

    fn members(&mut self, members: impl IntoIterator<Item = Item<'a>>, path: &str) {
        for member in members {
            if !self.skips(member) {
                // A field and a method may have the same name.
                let separator = if member.inner().0 == "struct_field" { "." } else { "::" };
                self.describe(member, &format!("{path}{separator}{}", member.name()));
            }
        }
    }

    fn describe(&mut self, item: Item<'a>, path: &str) {
        let (render, (kind, inner)) = (item.renderer(), item.inner());
        match kind {
            "function" => {
                self.add(path, render.function(inner));
                if inner["header"]["is_const"] == true {
                    self.add(path, "const");
                }
            }
            "struct" | "variant" => {
                self.add(path, format!("{kind}{}", render.generic(&inner["generics"], "")));
                self.fields(item, path);
            }
            "enum" => {
                self.add(path, format!("enum{}", render.generic(&inner["generics"], "")));
                if item.is_exhaustive() {
                    self.add(path, format!("exactly {{{}}}", names(item.all(&inner["variants"]))));
                }
                self.members(item.all(&inner["variants"]), path);
            }
            "trait" => {
                let supertraits = format!(": {}", render.bounds(&inner["bounds"]));
                let safety = if inner["is_unsafe"] == true { "unsafe " } else { "" };
                let header = render.generic(&inner["generics"], supertraits.trim_end_matches(": "));
                self.add(path, format!("{safety}trait{header}"));
                self.add(
                    path,
                    format!("requires {{{}}}", names(item.all(&inner["items"]).filter(is_required))),
                );
                if inner["is_dyn_compatible"] == true {
                    self.add(path, "dyn");
                }
                self.members(item.all(&inner["items"]), path);
            }
            "type_alias" => {
                let target = format!(" = {}", render.ty(&inner["type"]));
                self.add(path, format!("type{}", render.generic(&inner["generics"], &target)));
                // An alias may stand in for a renamed type.
                let named = &inner["type"]["resolved_path"];
                let renamed = self.resolve(item, &named["id"]).filter(|_| named["args"].is_null());
                if let Some(renamed) = renamed.filter(|_| self.side == Side::Offered) {
                    self.describe(renamed, path);
                }
            }
            "struct_field" => self.add(path, render.ty(inner)),
            "constant" | "assoc_const" => self.add(path, format!("const {}", render.ty(&inner["type"]))),
            "static" => self.add(path, format!("static {}", render.ty(&inner["type"]))),
            "assoc_type" => {
                self.add(path, format!("type: {}", render.bounds(&inner["bounds"])).trim_end_matches(": "))
            }
            _ => self.add(path, kind),
        }
        for block in item.all(&inner["impls"]).chain(item.all(&inner["implementations"])) {
            self.implementation(block, item, path);
        }
    }

    fn fields(&mut self, item: Item<'a>, path: &str) {
        let (shape, content) = variant(&item.inner().1["kind"]);
        let ids = if shape == "tuple" { content } else { &content["fields"] };
        let has_private = content["has_stripped_fields"] == true || each(ids).any(Value::is_null);
        if item.is_exhaustive() && !has_private {
            let fields = names(item.all(ids));
            let fact = match shape {
                "tuple" => format!("exactly ({fields})"),
                _ if content.is_null() => "unit".to_owned(),
                _ => format!("exactly {{{fields}}}"),
            };
            self.add(path, fact);
        }
        self.members(item.all(ids), path);
    }

    fn implementation(&mut self, block: Item<'a>, owner: Item<'a>, path: &str) {
        let (render, inner) = (block.renderer(), block.inner().1);
        if self.skips(block) || !inner["blanket_impl"].is_null() || inner["is_negative"] == true {
            return;
        }
        let target = render.ty(&inner["for"]);
        let is_own = inner["for"]["resolved_path"]["id"] == owner.json["id"];
        let target = if is_own && !target.contains('<') { String::new() } else { format!(" for {target}") };
        if inner["trait"].is_null() {
            // The block's parameters and bounds restrict each of its members.
            let header = render.generic(&inner["generics"], &target);
            for member in block.all(&inner["items"]).filter(|_| !header.is_empty()) {
                if !self.skips(member) {
                    self.add(&format!("{path}::{}", member.name()), format!("in impl{header}"));
                }
            }
            return self.members(block.all(&inner["items"]), path);
        }
        let name = render.path(&inner["trait"]);
        // Under a trait, only implementations for types such as `Arc<T>`: the crate's own types list theirs.
        let is_listed_elsewhere =
            !is_own && Item::of(block.krate, &inner["for"]["resolved_path"]["id"]).is_some();
        if UNSTABLE.contains(&&*name) || is_listed_elsewhere {
            return;
        }
        let types = block.all(&inner["items"]).filter(|member| member.inner().0 == "assoc_type");
        let types: String =
            types.map(|ty| format!(", {} = {}", ty.name(), render.ty(&ty.inner().1["type"]))).collect();
        self.add(
            path,
            format!("impl{}", render.generic(&inner["generics"], &format!(" {name}{target}{types}"))),
        );
    }
}

fn is_required(member: &Item<'_>) -> bool {
    match member.inner() {
        ("function", function) => function["has_body"] == false,
        ("assoc_const", constant) => constant["value"].is_null(),
        (_, ty) => ty["type"].is_null(),
    }
}

fn names<'a>(items: impl Iterator<Item = Item<'a>>) -> String {
    items.map(Item::name).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
}
