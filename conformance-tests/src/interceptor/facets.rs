//! Forwards the calls of a store's facets. A method that is not listed answers with its trait's default.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use leasehold_core::backend::{Member, Movable, NameStream, Restart};
use leasehold_core::{
    AcquireRequest, AuditLog, BackendError, Claim, Convert, Effect, ErrorKind, Examine, Fenced, FencedStore,
    FencedValue, Finding, ForceRelease, Grant, Inspection, LeaseAdmin, LeaseName, Observe, Page, Released,
    Thoroughness, Token, Verification, Watcher, async_trait,
};

use super::{Answer, Backend, Hook, Interceptor};

pub(super) fn missing_facet(store: &Backend) -> BackendError {
    // why: there is nothing that could have been asked.
    let (kind, name) = (ErrorKind::Unsupported, store.profile().name);
    BackendError::new(kind, Effect::None, name, "facet", "this store has no such facet")
}

/// Passes an owned argument by reference if the first token of its declared type is `&`.
macro_rules! pass {
    (& $arg:ident) => {
        &$arg
    };
    ($type:tt $arg:ident) => {
        $arg
    };
}

/// Implements a facet by forwarding the listed methods through [`Hook::around_facet`], and through the method of
/// the hook that follows `=>`. The items in braces are taken as they are.
macro_rules! forward {
    (
        $facet:ident: $trait:ident,
        $($method:ident($($arg:ident: $first:tt $($rest:ty)?),*) -> $output:ty $(=> $hook:ident($($shown:ident),*))?;)*
        { $($item:tt)* }
    ) => {
        #[async_trait]
        impl<H: Hook> $trait for Interceptor<H> {
            $(async fn $method(&self, $($arg: $first $($rest)?),*) -> Answer<$output> {
                let store = Arc::clone(&self.store);
                let call = self.hook.around_facet({
                    $(let $arg = $arg.to_owned();)*
                    async move {
                        let facet = store.facets().$facet.ok_or_else(|| missing_facet(&store))?;
                        facet.$method($(pass!($first $arg)),*).await
                    }
                });
                $(let call = self.hook.$hook($($shown,)* call);)?
                call.await
            })*

            $($item)*
        }
    };
}

forward! {
    admin: LeaseAdmin,
    list(prefix: &str, page: &Page) -> Vec<Inspection>;
    raise_epoch() -> u64;
    collect_garbage() -> u64;
    forget_fenced(name: &LeaseName, mark: Token) -> bool;
    prepare() -> ();
    probe() -> ();
    {
        async fn force_release(&self, request: &ForceRelease) -> Answer<Released> {
            self.hook.force_release(Arc::clone(&self.store), request.clone()).await
        }

        async fn raise_floor(&self, name: Option<&LeaseName>, token: Token) -> Answer<()> {
            let (store, name) = (Arc::clone(&self.store), name.cloned());
            let call = async move {
                store.facets().admin.ok_or_else(|| missing_facet(&store))?.raise_floor(name.as_ref(), token).await
            };
            self.hook.around_facet(call).await
        }
    }
}

forward! {
    fenced: FencedStore,
    advance(name: &LeaseName, token: Token) -> Fenced => write(name, token);
    put(name: &LeaseName, key: &str, value: &[u8], token: Token) -> Fenced => write(name, token);
    get(name: &LeaseName, key: &str) -> Option<FencedValue>;
    get_or_put(name: &LeaseName, key: &str, value: &[u8]) -> Option<FencedValue> => get_or_put(name);
    list(name: &LeaseName, prefix: &str) -> Vec<String>;
    purge(name: &LeaseName, token: Token) -> Fenced => write(name, token);
    {}
}

forward! {
    examine: Examine,
    examine() -> Vec<Finding>;
    verify_rules(thoroughness: Thoroughness) -> Verification;
    {
        fn found_at_connect(&self) -> &[Finding] {
            self.store.facets().examine.map_or(&[], Examine::found_at_connect)
        }
    }
}

forward! {
    movable: Movable,
    epoch() -> u64;
    has_granted() -> bool;
    {
        fn fenced_names(&self) -> NameStream<'_> {
            match self.store.facets().movable {
                Some(movable) => self.hook.wrap_names(movable.fenced_names()),
                None => stream::iter([Err(missing_facet(&self.store))]).boxed(),
            }
        }

        fn unguarded(&self) -> Option<Backend> {
            self.store.facets().movable?.unguarded()
        }
    }
}

forward! {
    member: Member,
    highest_token() -> Option<Token>;
    raise_floor_while(name: &LeaseName, token: Token, floor: Token) -> bool;
    restart() -> Option<Restart>;
    admit(restart: &Restart) -> ();
    {
        fn generation(&self) -> u64 {
            self.store.facets().member.map_or(0, Member::generation)
        }
    }
}

forward! {
    audit: AuditLog,
    create() -> ();
    append(name: &LeaseName, record: &str) -> ();
    records(prefix: &str) -> Vec<String>;
    {}
}

forward! {
    convert: Convert,
    convert(from: &Claim, to: &AcquireRequest) -> Option<Grant>;
    {}
}

forward! {
    observe: Observe,
    inspect_many(names: &[LeaseName]) -> Vec<Inspection>;
    are_taken(names: &[LeaseName]) -> Vec<bool>;
    {
        async fn watch(&self, names: &[LeaseName]) -> Answer<Box<dyn Watcher>> {
            let (store, names) = (Arc::clone(&self.store), names.to_vec());
            let call = async move { store.facets().observe.ok_or_else(|| missing_facet(&store))?.watch(&names).await };
            Ok(self.hook.wrap_watcher(self.hook.around(call).await?))
        }
    }
}
