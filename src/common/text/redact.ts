// Removes what looks like a secret from the history and from support bundles. Neither has a part that
// should contain one, so this covers mistakes: a token in a label, or credentials in a URL.

const patterns = [
  // API tokens, join tokens, the cluster key, the keys of peers, and the keys of backups.
  /shoal_[0-9a-f]{32,}/g,
  /shoal1-[\w-]{32,}/g,
  /(?<=shoal-(?:cluster-key-\d+|key-\d+ \w+) )[\w-]+/g,
  /AGE-SECRET-KEY-1\w+|\bage1[0-9a-z]{58}\b/g,
  /-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\w+/=\\#]*(?:-----END [A-Z ]*PRIVATE KEY-----)?/g,
  // The user and the password of a URL, which may have an unescaped / or @, and the signature of a
  // request to S3. In other schemes, an @ after a slash can be part of a snapshot's name.
  /(?<=(?:s3|https?|smtps?):\/\/)[^\s"]{1,512}(?=@)/gi,
  /(?<=:\/\/)[^\s/@"]+(?=@)/g,
  /(?<=(?:Signature|Credential|Security-Token)=)[^\s&,"\\]+/g,
]

/** Returns `text` with each secret replaced by `[removed]`. JSON stays valid. */
export function redact(text: string): string {
  return patterns.reduce((rest, pattern) => rest.replace(pattern, '[removed]'), text)
}
