//! The errors of a route with `account`, at which callers manage their own API keys.

pub(crate) use records::clients::accounts::AccountRefusal;

use super::kinds::{GrpcCode, RejectionKind};
use config::ErrorCode;
use http::StatusCode;

pub(super) fn kind(why: AccountRefusal) -> RejectionKind {
    match why {
        AccountRefusal::BadBody => RejectionKind::new(
            StatusCode::BAD_REQUEST,
            ErrorCode::InvalidKeyRequest,
            "invalid API key request",
            GrpcCode::InvalidArgument,
        ),
        AccountRefusal::NoSubject | AccountRefusal::Closed => RejectionKind::new(
            StatusCode::FORBIDDEN,
            ErrorCode::NoAccount,
            "account not available",
            GrpcCode::PermissionDenied,
        ),
        AccountRefusal::NoPage | AccountRefusal::NoKey => RejectionKind::new(
            StatusCode::NOT_FOUND,
            ErrorCode::NotInAccount,
            "not found in this account",
            GrpcCode::NotFound,
        ),
        AccountRefusal::TooManyKeys
        | AccountRefusal::TooManyChanges
        | AccountRefusal::NotRotatable
        | AccountRefusal::OutdatedForm => RejectionKind::new(
            StatusCode::CONFLICT,
            ErrorCode::NoFurtherKey,
            "cannot create another key",
            GrpcCode::FailedPrecondition,
        ),
        AccountRefusal::NotStored => RejectionKind::new(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::AccountNotStored,
            "cannot update API keys",
            GrpcCode::Unavailable,
        ),
    }
}

pub(crate) fn detail(why: AccountRefusal) -> &'static str {
    match why {
        AccountRefusal::BadBody => {
            "the body must be empty or contain only `name`, a single line of up to 64 \
                 characters"
        }
        AccountRefusal::NoSubject => "cannot identify the account: the token has no `sub` claim",
        AccountRefusal::Closed => "this account is disabled or revoked",
        AccountRefusal::NoPage => {
            "unknown account operation; use GET /, POST /keys, POST /keys/ID/rotate or DELETE \
                 /keys/ID"
        }
        AccountRefusal::NoKey => "key not found in this account",
        AccountRefusal::TooManyKeys => {
            "this account has reached its maximum number of keys; rotate or revoke a key"
        }
        AccountRefusal::TooManyChanges => {
            "this account has reached its daily limit of new keys; try again tomorrow"
        }
        AccountRefusal::NotRotatable => {
            "cannot rotate a key that is no longer valid or was already rotated"
        }
        AccountRefusal::OutdatedForm => {
            "no key was created because your keys changed after this form was loaded; use the \
                 form below to create another key"
        }
        AccountRefusal::NotStored => "the change was not saved; try again later",
    }
}
