//! Where backups are, a local path or a URL of object storage, and up to where they are restored.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// A file or a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Local(PathBuf),
    /// `path` has no slash at either end, and is empty for the whole bucket.
    Remote {
        provider: Provider,
        bucket: String,
        path: String,
    },
}

/// A kind of object storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    S3,
    Gcs,
    Azure,
}

impl Provider {
    const fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }
}

impl Location {
    /// Whether this is `-`, for stdin or stdout.
    pub fn is_stdio(&self) -> bool {
        matches!(self, Self::Local(path) if path.as_os_str() == "-")
    }

    /// The folder that contains it, and its name there. `None` for a root.
    pub fn split(&self) -> Option<(Self, &str)> {
        match self {
            Self::Local(path) => {
                let parent = path
                    .parent()
                    .filter(|parent| !parent.as_os_str().is_empty());
                let parent = parent.unwrap_or(Path::new("."));
                Some((Self::Local(parent.to_owned()), path.file_name()?.to_str()?))
            }
            Self::Remote {
                provider,
                bucket,
                path,
            } => {
                let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
                if name.is_empty() {
                    return None;
                }
                let folder = Self::Remote {
                    provider: *provider,
                    bucket: bucket.clone(),
                    path: parent.to_owned(),
                };
                Some((folder, name))
            }
        }
    }
}

impl FromStr for Location {
    type Err = String;

    /// The error does not quote a URL, which may have a password.
    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected a path, s3://BUCKET/PATH, gs://BUCKET/PATH or \
                                az://CONTAINER/PATH. The endpoint and the credentials belong in \
                                variables such as AWS_ENDPOINT_URL";
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let providers = [Provider::S3, Provider::Gcs, Provider::Azure];
        let provider = providers
            .into_iter()
            .find(|provider| provider.scheme().eq_ignore_ascii_case(scheme));
        if provider.is_none() && !text.contains("://") {
            return bitacora_types::parse_path(text).map(Self::Local);
        }
        let rest = rest
            .strip_prefix("//")
            .unwrap_or_default()
            .trim_end_matches('/');
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid_bucket = bucket
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        let has_invalid_segment = rest.split('/').any(|part| matches!(part, "" | "." | ".."));
        let has_invalid_char = path.contains(|c: char| c.is_control() || c == '?');
        if text.trim() != text || bitacora_types::is_quoted(text) {
            return Err(
                "expected a URL without quotes, a space or a carriage return around it".to_owned(),
            );
        }
        if !is_valid_bucket || has_invalid_segment || has_invalid_char {
            return Err(EXPECTED.to_owned());
        }
        Ok(Self::Remote {
            provider: provider.ok_or(EXPECTED)?,
            bucket: bucket.to_owned(),
            path: path.to_owned(),
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Remote {
                provider,
                bucket,
                path,
            } => {
                write!(f, "{}://{bucket}/{path}", provider.scheme())
            }
        }
    }
}

/// `INDEX:CHECK`. A restore stops at `index`. `check` is a digest of a head and of the state of its
/// folder, so an option that stays set cannot shorten a later restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorePoint {
    pub index: u64,
    pub check: u64,
}

impl FromStr for RestorePoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str =
            "expected INDEX:CHECK, an index and the number that `bitacora backup list` shows";
        let (index, check) = text.split_once(':').ok_or(EXPECTED)?;
        let index = index.parse().map_err(|_| EXPECTED)?;
        let check = check.parse().map_err(|_| EXPECTED)?;
        Ok(Self { index, check })
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.index, self.check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_splits_into_its_folder_and_its_name() {
        let split = |text: &str| {
            let location: Location = text.parse().unwrap();
            location
                .split()
                .map(|(folder, name)| format!("{folder} {name}"))
        };
        assert_eq!(split("s3://bucket/a/b/").unwrap(), "s3://bucket/a b");
        assert_eq!(split("gs://bucket/a").unwrap(), "gs://bucket/ a");
        assert_eq!(split("file").unwrap(), ". file");
        assert_eq!([split("az://container/"), split("/")], [None, None]);
    }

    #[test]
    fn other_urls_are_refused_without_their_password() {
        for url in [
            "s3://",
            "s3:/a/b",
            "s3://a//b",
            "s3://a/../b",
            "https://a/b",
            "s3://me:hunter2@a/b",
        ] {
            assert!(
                !url.parse::<Location>().unwrap_err().contains("hunter2"),
                "{url}"
            );
        }
    }
}
