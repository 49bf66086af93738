//! The set-up of the tests in `fallbacks`.

use crate::Origin;

pub async fn answering(status: &'static str, fields: &'static str) -> Origin {
    Origin::start(move |exchange| {
        Box::pin(async move {
            exchange.body().await?;
            exchange.answer(status, fields, "first").await
        })
    })
    .await
}
