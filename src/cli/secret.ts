// Reads a secret, such as a join token, from the terminal or a pipe. A secret passed as an argument
// would be visible to other users in the process list and would be saved in the shell history.

import { createInterface } from 'node:readline'
import { Writable } from 'node:stream'
import { readLines } from '../common/os/bounded-input.ts'

/**
 * Returns the first line of stdin that is not blank, trimmed, or an empty string if there is none. On a
 * terminal it prints `prompt` and hides the input.
 */
export async function readSecret(prompt: string): Promise<string> {
  const { stdin, stderr } = process
  if (!stdin.isTTY) {
    for await (const line of readLines(stdin, 'standard input'))
      if (line.trim() !== '') return line.trim()
    return ''
  }
  // In terminal mode readline does the echoing, so discarding its output hides the input.
  const discard = new Writable({ write: (_chunk, _encoding, done) => done() })
  const lines = createInterface({ input: stdin, output: discard, terminal: true })
  lines.once('SIGINT', () => process.emit('SIGINT'))
  stderr.write(prompt)
  try {
    for await (const line of lines) return line.trim()
    return ''
  } finally {
    lines.close()
    stderr.write('\n')
  }
}
