// What people read of an event.

/** What it is about. Some subjects are made for programs, and hold figures that the message has, too. */
export function aboutText(subject: string): string {
  const [, kind, id] = /^(?:scrub:\d+ )?(disk|peer|volume):(\d+)\b/.exec(subject) ?? []
  return kind ? `${kind} ${id}` : subject
}
