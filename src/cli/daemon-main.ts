// The entry point of the daemon's bundle, called by bin/run.cjs. It starts `shoal daemon run` without
// oclif, which would stay in memory for as long as the daemon runs. The command in
// src/commands/daemon/run.ts provides the help and the usage errors.

import { resolve } from 'node:path'
import { parseArgs } from 'node:util'
import { exitCode } from '../common/exit-code.ts'
import { defaultDir } from '../common/paths.ts'
import { runDaemon } from '../daemon/main.ts'
import { reportError } from './errors/report.ts'
import { outliveOutput } from './output-errors.ts'

/** The flags of `shoal daemon run`. */
export interface DaemonFlags {
  dir: string
  config?: string | undefined
  name?: string | undefined
  listen?: string | undefined
  json?: boolean | undefined
}

/** Parses the words after `daemon run`. Returns undefined for anything but a plain, valid start. */
export function parseDaemonFlags(args: string[], env = process.env): DaemonFlags | undefined {
  const text = { type: 'string' } as const
  const json = { type: 'boolean' } as const
  const options = { dir: text, config: text, name: text, listen: text, json }
  try {
    const { values, tokens } = parseArgs({ args, options, tokens: true })
    const isRepeated = tokens.length > Object.keys(values).length
    const hasEmpty = Object.values(values).some(value => String(value).trim() === '')
    return isRepeated || hasEmpty ? undefined : { dir: env.SHOAL_DIR || defaultDir, ...values }
  } catch {
    return undefined
  }
}

/** Runs the daemon until it stops, and then exits the process. */
export async function serve(flags: DaemonFlags): Promise<never> {
  outliveOutput()
  // bin/shoal sets this for the daemon. The file servers that it starts have many busy threads.
  delete process.env.MALLOC_ARENA_MAX
  const ended = runDaemon({
    dir: resolve(flags.dir),
    configPath: flags.config === undefined ? null : resolve(flags.config),
    overrides: { 'peer.name': flags.name, 'net.listen': flags.listen },
  })
  // Exit explicitly: a libp2p timer, or a server left open by an error, would keep the process alive.
  process.exit(
    await ended.then(
      () => process.exitCode ?? exitCode.ok,
      thrown => reportError(thrown, flags.json === true),
    ),
  )
}
