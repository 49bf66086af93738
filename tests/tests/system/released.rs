//! What a released version has stored opens whole: as a state directory, and as a backup.

mod format_3;
mod format_4;
mod format_5;
mod format_6;
mod format_7;

use shoal_tests::{
    released::ReleasedData,
    setups::released::{check_format_1, check_format_2},
};

#[tokio::test]
async fn backups_of_formats_1_and_2_are_restored() {
    let first = ReleasedData::for_format(1);
    let second = ReleasedData::for_format(2);
    let (one, two) = tokio::join!(first.start_restored(), second.start_restored());
    check_format_1(&first, &one).await;
    check_format_2(&second, &two).await;
}
