//! The join token: everything a new node needs in one line that survives copy and paste.

use quorate_model::ids::ClusterId;
use quorate_model::reach::is_beyond_loopback;
use xxhash_rust::xxh3::xxh3_64;

use crate::is_token;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub cluster: ClusterId,
    /// The cluster secret, or a token with which a new node obtains the secret.
    pub secret: String,
    /// Node-to-node addresses of some of its nodes, `host:port`.
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not have the format of a join token.
    #[error("the join token is incomplete, or is not a join token; copy it whole from `quorate join-token`")]
    WrongForm,
    /// The checksum does not match: the token was truncated or altered.
    #[error("the join token is damaged; copy it whole from `quorate join-token`")]
    Damaged,
}

impl JoinToken {
    /// The token as one line.
    pub fn to_text(&self) -> String {
        // A separate prefix makes releases before 0.3 reject a limited token, which they cannot use.
        let form = if self.is_limited() { "q2" } else { "q1" };
        let body = format!("{form}/{}/{}/{}", self.cluster, self.secret, self.addresses.join(","));
        format!("{body}/{:08x}", token_checksum(&body))
    }

    /// True if the token expires or admits a limited number of nodes. Such a token does not contain the cluster secret.
    pub fn is_limited(&self) -> bool {
        is_token(&self.secret)
    }

    /// True if all addresses in the token are loopback addresses, so that no other host can join.
    pub fn is_for_one_host(&self) -> bool {
        let is_open = |address: &String| {
            is_beyond_loopback(address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host))
        };
        !self.addresses.is_empty() && !self.addresses.iter().any(is_open)
    }

    /// Reads the token from one line.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let (body, sum) = text.rsplit_once('/').ok_or(TokenError::WrongForm)?;
        let parts: Vec<&str> = body.split('/').collect();
        let ["q1" | "q2", cluster, secret, addresses] = parts[..] else { return Err(TokenError::WrongForm) };
        if format!("{:08x}", token_checksum(body)) != sum {
            return Err(TokenError::Damaged);
        }
        if cluster.is_empty() || secret.is_empty() {
            return Err(TokenError::WrongForm);
        }
        Ok(Self {
            cluster: ClusterId(cluster.to_owned()),
            secret: secret.to_owned(),
            addresses: addresses.split(',').filter(|a| !a.is_empty()).map(str::to_owned).collect(),
        })
    }
}

fn token_checksum(body: &str) -> u32 {
    xxh3_64(body.as_bytes()) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_and_a_changed_one_is_told_apart() {
        let token = JoinToken {
            cluster: ClusterId("0123abcd".to_owned()),
            secret: "feed".to_owned(),
            addresses: vec!["127.0.0.1:7000".to_owned(), "[::1]:7001".to_owned()],
        };
        let text = token.to_text();
        assert!(token.is_for_one_host());
        assert_eq!(JoinToken::parse(&format!(" {text}\n")), Ok(token));
        assert_eq!(JoinToken::parse(&text.replace("feed", "fead")), Err(TokenError::Damaged));
        assert_eq!(JoinToken::parse("hello"), Err(TokenError::WrongForm));
        assert_eq!(JoinToken::parse(&text[..text.len() - 3]), Err(TokenError::Damaged));
    }
}
