// Keeps stored text, such as a label, from controlling the terminal on which it is printed.

/** The control characters except tab and line feed, and those that change the direction of later text. */
const controls = /(?![\t\n])[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu

/** Replaces each control character by an escape such as `\u202e`, which JSON and TOML read as that character. */
export function printable(text: string): string {
  return text
    .replaceAll('\r\n', '\n')
    .replace(controls, one => `\\u${one.charCodeAt(0).toString(16).padStart(4, '0')}`)
}
