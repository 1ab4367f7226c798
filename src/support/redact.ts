// Removes what looks like a secret from the text of a support bundle. The bundle has no part that should
// contain one, so this covers mistakes: a token in a label, or in a comment of shoal.toml.

const patterns = [
  // API tokens, join tokens, the cluster key, the keys of peers, and the keys of backups.
  /shoal_[0-9a-f]{32,}/g,
  /shoal1-[\w-]{16,}/g,
  /(?<=shoal-(?:cluster-key-\d+|key-\d+ \w+) )[\w-]+/g,
  /AGE-SECRET-KEY-1\w+/g,
  /-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\w+/=\\#]*(?:-----END [A-Z ]*PRIVATE KEY-----)?/g,
  // The user and the password of a URL, and the signature of a request to S3.
  /(?<=:\/\/)[^\s/@"]+(?=@)/g,
  /(?<=(?:Signature|Credential|Security-Token)=)[^\s&,"\\]+/g,
]

/** Returns `text` with each secret replaced by `[removed]`. JSON stays valid. */
export function redact(text: string): string {
  return patterns.reduce((rest, pattern) => rest.replace(pattern, '[removed]'), text)
}
