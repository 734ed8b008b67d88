//! Makes a listing complete or an error. `object_store` takes two kinds of failure for an empty result: an
//! error document with status 200, which S3 may send, and a file whose `stat` fails.

use std::{fs, io, path::Path, time::UNIX_EPOCH};

use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use reqwest::Method;
use serde::Deserialize;
use walkdir::{DirEntry, WalkDir};

use crate::Listed;

/// The root element of a page.
#[derive(Deserialize)]
enum Page {
    /// From S3 and Google Cloud Storage.
    #[serde(rename_all = "PascalCase")]
    ListBucketResult {
        #[serde(default)]
        is_truncated: bool,
        #[serde(default)]
        next_continuation_token: String,
    },
    /// From Azure.
    EnumerationResults {},
}

pub(super) fn is_listing(request: &HttpRequest) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    request.method() == Method::GET
        && parameters.any(|parameter| ["list-type=2", "comp=list"].contains(&parameter))
}

/// Passes on the response to a listing, unless it only pretends to have succeeded. The request is then retried.
pub(super) async fn check_response(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    if !response.status().is_success() {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.bytes().await?;
    check_page(&body)
        .map_err(|why| HttpError::new(HttpErrorKind::Interrupted, io::Error::other(why)))?;
    Ok(HttpResponse::from_parts(head, body.into()))
}

fn check_page(body: &[u8]) -> Result<(), String> {
    match quick_xml::de::from_reader(body) {
        Ok(Page::ListBucketResult { is_truncated: true, next_continuation_token })
            if next_continuation_token.is_empty() =>
        {
            Err("the listing is truncated, and has no continuation token".to_owned())
        }
        Ok(_) => Ok(()),
        Err(error) => Err(format!("the response is no listing: {error}")),
    }
}

/// The objects below a directory of the bucket in `root`.
pub(super) fn files(root: &Path, dir: &str) -> io::Result<Vec<Listed>> {
    let describe = |entry: DirEntry| {
        if !entry.file_type().is_file() || is_upload(&entry.file_name().to_string_lossy()) {
            return Ok(None);
        }
        let Some(metadata) = unless_deleted(entry.metadata())? else { return Ok(None) };
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        let name = entry.path().strip_prefix(root).expect("the walk began below the root");
        let modified_ms = modified.as_millis().try_into().unwrap_or(i64::MAX);
        Ok(Some(Listed::new(name.to_string_lossy().into_owned(), metadata.len(), modified_ms)))
    };
    walk(root, dir, usize::MAX).filter_map(|entry| entry.and_then(describe).transpose()).collect()
}

/// The names of the directories directly below one of the bucket in `root`.
pub(super) fn directories(root: &Path, dir: &str) -> io::Result<Vec<String>> {
    let entries = walk(root, dir, 1).collect::<io::Result<Vec<_>>>()?;
    let directories = entries.iter().filter(|entry| entry.file_type().is_dir());
    Ok(directories.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// Deletes the files of unfinished uploads below a directory of the bucket in `root`, and the directories
/// that held nothing else.
pub(super) fn delete_uploads(root: &Path, dir: &str) -> io::Result<()> {
    for entry in walk(root, dir, usize::MAX) {
        let entry = entry?;
        if !entry.file_type().is_file() || !is_upload(&entry.file_name().to_string_lossy()) {
            continue;
        }
        match fs::remove_file(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        for parent in entry.path().ancestors().skip(1).take_while(|parent| *parent != root) {
            if fs::remove_dir(parent).is_err() {
                break;
            }
        }
    }
    Ok(())
}

fn walk(
    root: &Path,
    dir: &str,
    depth: usize,
) -> impl Iterator<Item = io::Result<DirEntry>> + use<> {
    let walk = WalkDir::new(root.join(dir)).min_depth(1).max_depth(depth).follow_links(true);
    walk.into_iter().filter_map(|entry| unless_deleted(entry).transpose())
}

fn unless_deleted<T>(outcome: walkdir::Result<T>) -> io::Result<Option<T>> {
    match outcome.map_err(io::Error::from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// `object_store` writes an object as `NAME#NUMBER` first.
fn is_upload(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, suffix)| suffix.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_whole_page_that_can_be_continued_is_a_listing() {
        let s3 = |rest| {
            format!("<ListBucketResult><Contents><Key>a</Key></Contents>{rest}</ListBucketResult>")
        };
        let truncated = "<IsTruncated>true</IsTruncated>";
        let continued = format!("{truncated}<NextContinuationToken>t</NextContinuationToken>");
        for (body, is_listing) in [
            (s3(""), true),
            (s3(&continued), true),
            (
                "\u{feff}<?xml version=\"1.0\"?><EnumerationResults><Blobs/></EnumerationResults>"
                    .into(),
                true,
            ),
            (s3(truncated), false),
            (s3("").replace("</ListBucketResult>", ""), false),
            ("<Error><Code>InternalError</Code></Error>".into(), false),
            (String::new(), false),
        ] {
            assert_eq!(check_page(body.as_bytes()).is_ok(), is_listing, "{body}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_examined_fails_the_listing() {
        let root = tempfile::tempdir().unwrap();
        let (root, dir) = (root.path(), root.path().join("a/b"));
        fs::create_dir_all(&dir).unwrap();
        for name in ["object", "object#1"] {
            fs::write(dir.join(name), "1").unwrap();
        }
        let names =
            |dir| files(root, dir).map(|all| Vec::from_iter(all.into_iter().map(|it| it.name)));
        assert_eq!(names("a").unwrap(), ["a/b/object"]);
        assert!(names("absent").unwrap().is_empty());
        assert_eq!(directories(root, "").unwrap(), ["a"]);
        symlink("loop", dir.join("loop")).unwrap();
        names("a").unwrap_err();
    }
}
