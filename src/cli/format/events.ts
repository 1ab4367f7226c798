// Formats cluster events for `shoal event list`.

/**
 * Reduces an event's subject to the object that it concerns, such as "disk 3". Some subjects also
 * carry counters for programs, which the message repeats.
 */
export function formatEventSubject(subject: string): string {
  const [, kind, id] = /^(?:scrub:\d+ )?(disk|peer|volume):(\d+)\b/.exec(subject) ?? []
  return kind ? `${kind} ${id}` : subject
}
