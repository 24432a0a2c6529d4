//! Defects in the facets for migrations, quorums, the audit log and `doctor`.

use async_trait::async_trait;
use futures_util::{StreamExt, stream};

use super::Defective;
use crate::contract::member::Member;
use crate::contract::movable::{Movable, NameStream};
use crate::mutant::{Mutant, is_planted};
use crate::{
    AuditLog, BackendError, Examine, Finding, LeaseAdmin, LeaseName, Page, Thoroughness, Token, Verification,
};

#[async_trait]
impl Movable for Defective {
    async fn epoch(&self) -> Result<u64, BackendError> {
        let epoch = self.store.epoch().await?;
        Ok(if is_planted(Mutant::EpochIsCached) { *self.first_epoch.get_or_init(|| epoch) } else { epoch })
    }

    fn fenced_names(&self) -> NameStream<'_> {
        if is_planted(Mutant::FencedNamesStopAtOnePage) {
            return self.store.fenced_names().take(Page::LIMIT_MAX).boxed();
        }
        if !is_planted(Mutant::FencedNamesOmitMarks) {
            return self.store.fenced_names();
        }
        let contents = self.store.contents();
        let with_values = contents.fenced.iter().filter(|(_, record)| !record.values.is_empty());
        stream::iter(with_values.map(|(name, _)| Ok(name.clone())).collect::<Vec<_>>()).boxed()
    }
}

#[async_trait]
impl Member for Defective {
    async fn highest_token(&self) -> Result<Option<Token>, BackendError> {
        if is_planted(Mutant::HighestTokenOfHoldersOnly) {
            return Ok(self.store.contents().records.values().map(|record| record.token).max());
        }
        self.store.highest_token().await
    }

    async fn raise_floor_while(
        &self,
        name: &LeaseName,
        token: Token,
        floor: Token,
    ) -> Result<bool, BackendError> {
        if is_planted(Mutant::MemberRaisesBlindly) {
            self.store.raise_floor(None, floor).await?;
        }
        self.store.raise_floor_while(name, token, floor).await
    }
}

impl Defective {
    fn log(&self) -> &dyn AuditLog {
        self.front.facets().audit.expect("offered only if the front has the facet")
    }
}

#[async_trait]
impl AuditLog for Defective {
    async fn create(&self) -> Result<(), BackendError> {
        self.log().create().await
    }

    async fn append(&self, name: &LeaseName, record: &str) -> Result<(), BackendError> {
        self.log().append(name, record).await
    }

    async fn records(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        self.log().records(if is_planted(Mutant::AuditIgnoresPrefix) { "" } else { prefix }).await
    }
}

#[async_trait]
impl Examine for Defective {
    async fn examine(&self) -> Result<Vec<Finding>, BackendError> {
        if is_planted(Mutant::ExaminationEmpties) {
            self.store.contents().records.clear();
        }
        Ok(Vec::new())
    }

    async fn verify_rules(&self, _: Thoroughness) -> Result<Verification, BackendError> {
        let broken = is_planted(Mutant::BreaksVerifiedRule).then(|| "A planted rule holds.".to_owned());
        Ok(Verification { followed: Vec::new(), broken: broken.into_iter().collect() })
    }
}
