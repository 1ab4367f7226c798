// Reads the replies of an S3 service, which nest no element in its namesake.

/** Returns the content of each element of this name. */
export function elements(xml: string, name: string): string[] {
  const open = `<${name}>`
  const close = `</${name}>`
  const found: string[] = []
  for (let start = xml.indexOf(open); start >= 0;) {
    const end = xml.indexOf(close, start)
    if (end < 0) break
    found.push(xml.slice(start + open.length, end))
    start = xml.indexOf(open, end)
  }
  return found
}

const entities: Record<string, string> = { amp: '&', lt: '<', gt: '>', quot: '"', apos: "'" }

/** Returns the text of the first element of this name, or an empty one. */
export function textOf(xml: string, name: string): string {
  const decode = (whole: string, entity: string) =>
    entity.startsWith('#')
      ? String.fromCodePoint(Number(`0${entity.slice(1)}`))
      : (entities[entity] ?? whole)
  return (elements(xml, name)[0] ?? '').replace(/&(#x[\da-f]{1,5}|#\d{1,6}|\w+);/gi, decode)
}
