// Reads the XML documents that libvirt and OpenNebula pass to their hooks and drivers.
import { DOMParser, type Element, XMLSerializer } from '@xmldom/xmldom'
import { ShoalError } from '../../common/errors.ts'

export type { Element }

/** Returns the root element. @throws ShoalError `usage` unless `text` is XML with the root `name`. */
export function parseXml(text: string, name: string): Element {
  let why = 'its root element has another name'
  try {
    const root = new DOMParser({ onError: () => undefined }).parseFromString(
      text,
      'text/xml',
    ).documentElement
    if (root?.tagName === name) return root
  } catch (thrown) {
    why = (thrown as Error).message
  }
  throw new ShoalError('usage', `the input is not the XML of a <${name}>`, { why })
}

/** Returns the text of an element and its content. */
export function formatXml(element: Element): string {
  return new XMLSerializer().serializeToString(element)
}

/** Returns the elements at a path such as `devices/disk` below `parent`. */
export function select(parent: Element, path: string): Element[] {
  const step = (found: Element[], name: string) =>
    found.flatMap(one => [...one.childNodes]).filter(one => one.nodeName === name) as Element[]
  return path.split('/').reduce(step, [parent])
}

/** Returns the text of the first element at `path`, or an empty string. */
export function textAt(parent: Element, path: string): string {
  return select(parent, path)[0]?.textContent?.trim() ?? ''
}
