// Runs the commands in the `console` blocks of a page, and compares their output with the page's. With
// `SHOAL_GOLDEN=write`, it writes the output into the page instead (docs/internals/testing.md).
//
// In such a block, `$ COMMAND` or `SERVER$ COMMAND` begins a command, and the other lines are its output.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as assert from 'uvu/assert'
import { poll } from '../../src/common/clock.ts'
import { packageRoot } from '../../src/common/version.ts'
import { headingsOf } from './guide.ts'
import { hangGuardMs } from './hang-guard.ts'

/** Runs a command on the server of its prompt, which may be empty, and returns all that it has printed. */
export type Shell = (server: string, command: string) => Promise<string>

/** One command of a page. Its output is in the lines from `start` up to, but excluding, `end`. */
interface Step {
  server: string
  command: string
  indent: string
  start: number
  end: number
}

const isWriting = process.env.SHOAL_GOLDEN === 'write'
/** These commands change nothing, so they are repeated until the cluster has reached the page's state. */
const readOnly = /^\S*shoal (status|df|top|\w+ (list|show|links|ok-to-stop))\b/
/** A progress bar, of which a terminal would not keep the lines. */
const progressLine = /^.*\[[=.]{24}\].*\n/gm
const retryMs = 2_000

/**
 * Returns `text` without what differs between two runs: figures, units, random names, padding, and which
 * peer leads or has the head. A dash counts as a figure, because it stands for one that was not measured.
 */
function shapeOf(text: string): string {
  return text
    .replace(/DHHC-1:\S+/g, '#')
    .replace(/(?<=(secret|password)\W+)[\w-]{12,}/gi, '#')
    .replace(/(?<=\d) (second|minute)s?\b/g, '')
    .replace(/\b[0-9a-f]{4,}\b/g, '#')
    .replace(/\d[\d.,]*( ?([KMGT]i)?B\b|[kM]\b| ?(µs|us|ms|s|m|h|d)(?![a-z]))?/g, '#')
    .replace(/(?<= )(-|leader|voter|active|optimized)(?= {2}|$)/gm, '#')
    .replace(/[ \t]+/g, ' ')
    .replace(/#( ?#)+/g, '#')
    .replace(/^ | $/gm, '')
    .trim()
}

function parseSteps(lines: string[]): Step[] {
  const steps: Step[] = []
  let indent: string | undefined
  for (const [at, line] of lines.entries()) {
    if (indent === undefined) {
      indent = /^( *)```console$/.exec(line)?.[1]
      continue
    }
    const prompt = /^ *(\w*)\$ (.*)/.exec(line)
    if (line.trim() === '```') indent = undefined
    else if (prompt)
      steps.push({ server: prompt[1]!, command: prompt[2]!, indent, start: at + 1, end: at + 1 })
    else steps.at(-1)!.end = at + 1
  }
  return steps
}

/** The commands of one page, which a test runs in their order. */
export class Transcript {
  readonly #page: string
  readonly #shell: Shell
  readonly #lines: string[]
  readonly #steps: Step[]
  /** The output of the commands that have run. */
  readonly #outputs: string[] = []

  /** `page` is relative to the repository, so that it becomes an input of the test that names it. */
  constructor(page: string, shell: Shell) {
    this.#page = page
    this.#shell = shell
    this.#lines = readFileSync(join(packageRoot, page), 'utf8').split('\n')
    this.#steps = parseSteps(this.#lines)
    assert.ok(this.#steps.length > 0, `${page} has no console block`)
  }

  /** Runs the commands up to, and including, the next one that contains `text`. */
  async runThrough(text: string): Promise<void> {
    const next = this.#outputs.length
    const last = this.#steps.findIndex((step, at) => at >= next && step.command.includes(text))
    assert.ok(last >= 0, `${this.#page} has no further command with: ${text}`)
    for (const step of this.#steps.slice(next, last + 1)) await this.#run(step)
  }

  /** Runs the commands that stand before `heading`. */
  async runUntil(heading: string): Promise<void> {
    const line = headingsOf(this.#lines).find(one => one.title === heading)?.line
    assert.ok(line, `${this.#page} has no section ${heading}`)
    for (const step of this.#steps.slice(this.#outputs.length))
      if (step.start <= line) await this.#run(step)
  }

  /** Whether all commands of the page have run. */
  get isFinished(): boolean {
    return this.#outputs.length === this.#steps.length
  }

  /** Runs the remaining commands, and rewrites the page if that was requested. */
  async finish(): Promise<void> {
    for (const step of this.#steps.slice(this.#outputs.length)) await this.#run(step)
    if (!isWriting) return
    const lines = [...this.#lines]
    for (const [at, { indent, start, end }] of [...this.#steps.entries()].reverse()) {
      const output = this.#outputs[at] ? this.#outputs[at].split('\n') : []
      lines.splice(start, end - start, ...output.map(line => `${indent}${line}`.trimEnd()))
    }
    writeFileSync(join(packageRoot, this.#page), lines.join('\n'))
  }

  async #run({ server, command, start, end }: Step): Promise<void> {
    const expected = shapeOf(this.#lines.slice(start, end).join('\n'))
    let output = ''
    const matches = async () => {
      output = (await this.#shell(server, command)).replace(progressLine, '').trimEnd()
      return isWriting || shapeOf(output) === expected || undefined
    }
    const isEqual = await (readOnly.test(command) ? poll(hangGuardMs, retryMs, matches) : matches())
    const advice = 'if the new output is right, run this test with SHOAL_GOLDEN=write'
    if (!isEqual) assert.is(shapeOf(output), expected, `${this.#page}: ${command}: ${advice}`)
    this.#outputs.push(output)
  }
}
