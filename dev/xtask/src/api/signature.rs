//! Renders the types and signatures of rustdoc's JSON as text.
//!
//! A type appears without its module, so moving it changes no signature. Parameter names are left out.

use serde_json::Value;

/// The elements of an array; none for anything else.
pub(super) fn each(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The variant of a serialised enum, and its content.
pub(super) fn variant(value: &Value) -> (&str, &Value) {
    let tagged = value.as_object().and_then(|object| object.iter().next());
    tagged.map_or((text(value), &Value::Null), |(tag, content)| (tag, content))
}

/// The parts between `open` and `close`; nothing if there are none.
fn list(open: &str, parts: impl IntoIterator<Item = String>, close: &str) -> String {
    let parts: Vec<String> = parts.into_iter().collect();
    if parts.is_empty() { String::new() } else { format!("{open}{}{close}", parts.join(", ")) }
}

/// Renders with one crate's table of paths.
#[derive(Clone, Copy)]
pub(super) struct Renderer<'a>(pub(super) &'a Value);

impl Renderer<'_> {
    pub(super) fn ty(self, ty: &Value) -> String {
        let mutable = |pointer: &Value| if pointer["is_mutable"] == true { "mut " } else { "" };
        match variant(ty) {
            ("generic" | "primitive", name) => text(name).to_owned(),
            ("resolved_path", path) => self.path(path),
            ("tuple", types) => format!("({})", self.types(each(types))),
            ("slice", element) => format!("[{}]", self.ty(element)),
            ("array", array) => format!("[{}; {}]", self.ty(&array["type"]), text(&array["len"])),
            ("impl_trait", bounds) => format!("impl {}", self.bounds(bounds)),
            ("raw_pointer", to) => format!("*{}{}", mutable(to), self.ty(&to["type"])),
            ("function_pointer", function) => format!("fn{}", self.call(&function["sig"])),
            ("borrowed_ref", to) => {
                let lifetime = to["lifetime"].as_str().map(|name| format!("{name} ")).unwrap_or_default();
                format!("&{lifetime}{}{}", mutable(to), self.ty(&to["type"]))
            }
            ("dyn_trait", object) => {
                let traits = each(&object["traits"]).map(|bound| self.path(&bound["trait"]));
                let lifetime = object["lifetime"].as_str().map(str::to_owned);
                format!("dyn {}", traits.chain(lifetime).collect::<Vec<_>>().join(" + "))
            }
            ("qualified_path", path) => format!("{}::{}", self.ty(&path["self_type"]), text(&path["name"])),
            _ => ty.to_string(),
        }
    }

    fn types<'v>(self, types: impl Iterator<Item = &'v Value>) -> String {
        list("", types.map(|ty| self.ty(ty)), "")
    }

    /// A type or trait with its arguments. Those of third parties keep their crate's name.
    pub(super) fn path(self, path: &Value) -> String {
        let segments: Vec<&str> = each(&self.0[path["id"].to_string()]["path"]).map(text).collect();
        let is_familiar =
            |krate: &str| ["std", "core", "alloc"].contains(&krate) || krate.starts_with("leasehold");
        let name = match segments[..] {
            [krate, .., name] if !is_familiar(krate) => format!("{krate}::{name}"),
            [.., name] => name.to_owned(),
            [] => text(&path["path"]).rsplit("::").next().unwrap_or_default().to_owned(),
        };
        name + &self.arguments(&path["args"])
    }

    fn arguments(self, arguments: &Value) -> String {
        match variant(arguments) {
            ("angle_bracketed", angled) => {
                let plain = each(&angled["args"]).map(|argument| self.term(argument));
                let bound = each(&angled["constraints"]).map(|bound| match variant(&bound["binding"]) {
                    ("equality", term) => format!("{} = {}", text(&bound["name"]), self.term(term)),
                    (_, bounds) => format!("{}: {}", text(&bound["name"]), self.bounds(bounds)),
                });
                list("<", plain.chain(bound), ">")
            }
            ("parenthesized", call) => {
                format!("({}){}", self.types(each(&call["inputs"])), self.output(call))
            }
            (other, _) => other.to_owned(),
        }
    }

    fn term(self, term: &Value) -> String {
        match variant(term) {
            ("type", ty) => self.ty(ty),
            ("lifetime", name) => text(name).to_owned(),
            (_, constant) => text(&constant["expr"]).to_owned(),
        }
    }

    pub(super) fn bounds(self, bounds: &Value) -> String {
        let bound = |bound: &Value| match variant(bound) {
            ("trait_bound", on) if on["modifier"] == "maybe" => format!("?{}", self.path(&on["trait"])),
            ("trait_bound", on) => self.path(&on["trait"]),
            ("outlives", lifetime) => text(lifetime).to_owned(),
            (_, captured) => {
                format!("use{}", list("<", each(captured).map(|one| text(variant(one).1).to_owned()), ">"))
            }
        };
        let mut bounds: Vec<String> = each(bounds).map(bound).collect();
        bounds.sort_unstable();
        bounds.join(" + ")
    }

    /// `<parameters>`, then `body`, then all bounds as a `where` clause.
    pub(super) fn generic(self, generics: &Value, body: &str) -> String {
        let (mut parameters, mut clauses) = (Vec::new(), Vec::new());
        let outlives = |of: &Value| each(&of["outlives"]).map(text).collect::<Vec<_>>().join(" + ");
        for parameter in each(&generics["params"]) {
            let name = text(&parameter["name"]);
            match variant(&parameter["kind"]) {
                // An `impl Trait` argument appears where it is used.
                ("type", kind) if kind["is_synthetic"] == true => {}
                ("type", kind) => {
                    let default =
                        (!kind["default"].is_null()).then(|| format!(" = {}", self.ty(&kind["default"])));
                    parameters.push(format!("{name}{}", default.unwrap_or_default()));
                    clauses.push((name.to_owned(), self.bounds(&kind["bounds"])));
                }
                ("lifetime", kind) => {
                    parameters.push(name.to_owned());
                    clauses.push((name.to_owned(), outlives(kind)));
                }
                (_, kind) => parameters.push(format!("const {name}: {}", self.ty(&kind["type"]))),
            }
        }
        clauses.extend(each(&generics["where_predicates"]).map(|predicate| match variant(predicate) {
            ("lifetime_predicate", on) => (text(&on["lifetime"]).to_owned(), outlives(on)),
            (_, on) => (self.ty(&on["type"]), self.bounds(&on["bounds"])),
        }));
        // The bounds that `#[async_trait]` adds follow from the rest of the signature.
        clauses.retain(|(_, bounds)| !["", "'async_trait"].contains(&&**bounds));
        clauses.sort_unstable();
        let clauses = list(" where ", clauses.iter().map(|(on, bounds)| format!("{on}: {bounds}")), "");
        format!("{}{body}{clauses}", list("<", parameters, ">"))
    }

    pub(super) fn function(self, function: &Value) -> String {
        let word = |flag: &str, word| if function["header"][flag] == true { word } else { "" };
        let signature = self.generic(&function["generics"], &self.call(&function["sig"]));
        format!("{}{}fn{signature}", word("is_async", "async "), word("is_unsafe", "unsafe "))
    }

    fn call(self, signature: &Value) -> String {
        let inputs = each(&signature["inputs"]).map(|input| {
            let receiver = if input[0] == "self" { "self: " } else { "" };
            format!("{receiver}{}", self.ty(&input[1]))
        });
        format!("({}){}", list("", inputs, ""), self.output(signature))
    }

    fn output(self, call: &Value) -> String {
        if call["output"].is_null() { String::new() } else { format!(" -> {}", self.ty(&call["output"])) }
    }
}
