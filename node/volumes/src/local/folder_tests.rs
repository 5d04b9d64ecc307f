//! Tests that simulate a crash of the machine between any two steps of creating a local volume, rewriting its metadata, and removing it.

use std::cell::Cell;

use super::*;

thread_local! {
    /// The number of steps until the simulated crash; `None` for no crash.
    static STEPS_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Simulates a crash of the machine in tests. Each call counts `STEPS_LEFT` down, and once that is zero, every call fails.
pub(super) fn perhaps_crash() -> io::Result<()> {
    STEPS_LEFT.with(|left| match left.get() {
        None => Ok(()),
        Some(0) => Err(io::Error::other("the machine went down")),
        Some(more) => {
            left.set(Some(more - 1));
            Ok(())
        }
    })
}

fn description(bytes: u64) -> Description {
    Description { bytes, fs_type: Some("ext4".into()), claim: "default/data".into(), ..Description::default() }
}

fn fill(folder: &Path) -> Result<()> {
    std::fs::write(folder.join("data"), "data").map_err(failed(folder))
}

/// Runs `work` repeatedly with a simulated crash after 0, 1, 2, … steps, until it completes without crashing. After each run, `verify` gets
/// the volume description that the next start would find.
fn with_crashes(
    prepare: impl Fn(&Folders),
    work: impl Fn(&Folders) -> Result<()>,
    verify: impl Fn(Option<Description>),
) {
    for steps in 0.. {
        let directory = tempfile::tempdir().expect("a directory");
        let folders = Folders::open(directory.path()).expect("opened");
        prepare(&folders);
        STEPS_LEFT.set(Some(steps));
        let ended = work(&folders);
        STEPS_LEFT.set(None);
        let again = Folders::open(directory.path()).expect("opened again");
        again.sweep().expect("swept");
        let found = again.read("v").expect("whole or not there");
        let names = std::fs::read_dir(directory.path()).expect("read").count();
        assert_eq!(names, usize::from(found.is_some()), "nothing else is left");
        if found.is_some() {
            let data = again.path("v").expect("a handle").join("data");
            assert_eq!(std::fs::read(data).expect("the data"), b"data");
        }
        verify(found);
        work(&again).expect("the same once more");
        if ended.is_ok() {
            assert!(steps > 1, "there are steps to go down at");
            return;
        }
    }
}

#[test]
fn volume_is_created_completely_or_not_at_all_despite_a_crash() {
    let make = |folders: &Folders| match folders.read("v")? {
        Some(_) => Ok(()),
        None => folders.create("v", &description(1), fill),
    };
    let whole = |found: Option<Description>| {
        assert!(found.is_none_or(|found| found == description(1)));
    };
    with_crashes(|_| {}, make, whole);
}

#[test]
fn crash_during_an_update_leaves_either_the_old_or_the_new_volume_description() {
    let made = |folders: &Folders| folders.create("v", &description(1), fill).expect("made");
    let expand = |folders: &Folders| folders.describe("v", &description(2));
    let either = |found: Option<Description>| {
        assert!([1, 2].contains(&found.expect("it stays").bytes));
    };
    with_crashes(made, expand, either);
}

#[test]
fn volume_removal_leaves_no_partial_volume_after_a_crash() {
    let made = |folders: &Folders| folders.create("v", &description(1), fill).expect("made");
    with_crashes(made, |folders| folders.remove("v"), |_| {});
}

#[test]
fn volume_handle_cannot_escape_the_volumes_folder() {
    let directory = tempfile::tempdir().expect("a directory");
    let folders = Folders::open(directory.path()).expect("opened");
    for handle in ["", ".", "..", "../x", "a/b", ".new-v", "/etc", "a\0", "-x"] {
        let refused = folders.path(handle).expect_err(handle);
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
    }
    assert!(folders.path("pvc-5f0c_1.a").is_ok());
}

#[test]
fn volume_whose_data_cannot_be_written_leaves_no_files_behind() {
    let directory = tempfile::tempdir().expect("a directory");
    let folders = Folders::open(directory.path()).expect("opened");
    let full = |_: &Path| Err(Status::resource_exhausted("full"));
    let refused = folders.create("v", &description(1), full);
    assert_eq!(refused.expect_err("full").message(), "full");
    assert_eq!(std::fs::read_dir(directory.path()).expect("read").count(), 0);
}
