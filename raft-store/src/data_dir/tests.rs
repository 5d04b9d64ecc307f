//! Tests of what is accepted, kept and removed when a data directory is opened.

use super::*;

fn open(path: &Path, expected: Option<u64>) -> Result<DataDir, String> {
    let opened = DataDir::open(path, expected, || (7, 8));
    opened.inspect(|data_dir| data_dir.sweep().unwrap()).map_err(|error| error.to_string())
}

#[test]
fn opening_a_data_directory_removes_state_databases_that_were_replaced_or_never_adopted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    let make = |name: &str| fs::create_dir(path.join(name)).unwrap();
    let first = open(path, None).unwrap();
    make("state");
    assert_eq!(first.state(), path.join("state"));
    assert_eq!(first.next_state().unwrap(), path.join("state.1"));
    make("state.1");
    make("state.20261231");
    drop(first);
    let again = open(path, None).unwrap();
    assert!(path.join("state.20261231").exists(), "it is an operator's copy");
    assert!(!path.join("state.1").exists(), "it was never adopted");
    make("state.1");
    again.adopt_state().unwrap();
    assert_eq!(again.state(), path.join("state.1"));
    drop(again);
    let third = open(path, None).unwrap();
    assert_eq!((third.state(), path.join("state").exists()), (path.join("state.1"), false));
    make("state.2");
    third.adopt_identity(Identity::new(70, 80)).unwrap();
    let fourth = open(path, Some(70)).unwrap();
    assert_eq!(fourth.identity.member_id, 80);
    assert_eq!((fourth.state(), fourth.log()), (path.join("state.2"), path.join("log.1")));
    assert!(!path.join("log").exists());
}

#[test]
fn data_directory_keeps_its_identity_and_rejects_another_cluster_or_a_newer_format() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    let shown = path.display();
    let first = open(path, None).unwrap();
    assert_eq!(open(path, None).unwrap_err(), format!("the data directory {shown} is in use by another process"));
    drop(first);
    assert_eq!(open(path, Some(7)).unwrap().identity.member_id, 8);
    assert_eq!(open(path, Some(9)).unwrap_err(), format!("the data directory {shown} belongs to cluster 7, not 9"));
    fs::write(path.join(IDENTITY), r#"{"format":4,"new":"field"}"#).unwrap();
    assert_eq!(
        open(path, None).unwrap_err(),
        format!("the data directory {shown} has format 4, this program reads format 3")
    );
}

#[test]
fn stray_file_is_left_alone_beside_a_store_and_keeps_a_new_store_out() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path();
    let shown = path.display();
    drop(open(path, None).unwrap());
    fs::write(path.join("photo.jpg"), "").unwrap();
    drop(open(path, None).unwrap());
    fs::remove_file(path.join(IDENTITY)).unwrap();
    assert_eq!(
        open(path, None).unwrap_err(),
        format!("the data directory {shown} does not belong to a store: it contains \"photo.jpg\"")
    );
}
