// Shell quoting for the commands that Shoal suggests in its messages.

/** Quotes `text`, if necessary, so that a POSIX shell reads it as one word. */
export function shellQuote(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`
}
