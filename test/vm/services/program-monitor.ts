// Follows which servers run in each guest. The reports of report-programs.pl arrive over a serial port, so
// they continue while a guest is cut off.
import type { GuestNode } from '../shared/node.ts'

/** Owns the last report of each guest. */
export class ProgramMonitor {
  /** The programs that have run in two guests at once. */
  readonly ranTwice = new Set<string>()
  readonly #programs = new Map<GuestNode, string[]>()

  constructor(nodes: GuestNode[]) {
    for (const node of nodes) {
      node.events.on('line', line => this.#receive(node, line))
      node.events.on('exit', () => this.#programs.delete(node))
    }
  }

  /** Returns the sorted names of the servers that can run code in a guest. */
  programsOn(node: GuestNode): string[] {
    return this.#programs.get(node) ?? []
  }

  #receive(node: GuestNode, line: string): void {
    const report = /programs=\[(.*?)\]/.exec(line)?.[1]
    if (report === undefined) return
    const names: string[] = report.match(/\S+/g) ?? []
    this.#programs.delete(node)
    const elsewhere = [...this.#programs.values()].flat()
    for (const name of names) if (elsewhere.includes(name)) this.ranTwice.add(name)
    this.#programs.set(node, names)
  }
}
