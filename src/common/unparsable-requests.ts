// Answers the HTTP requests that never reach a route, because Node's parser refuses them.
import { maxHeaderSize, STATUS_CODES } from 'node:http'
import type { Duplex } from 'node:stream'
import { systemClock } from './clock.ts'
import { ShoalError, toProblem } from './errors.ts'

/** The client may still be sending. Closing at once would reset the connection, and discard the answer. */
const lingerMs = 1_000

/** Handles the event `clientError` of an HTTP server. */
export function answerUnparsable({ code }: NodeJS.ErrnoException, socket: Duplex): void {
  if (!code?.startsWith('HPE_')) return void socket.destroy()
  // The parser fails again for each further piece of the request.
  if (!socket.writable) return
  const error =
    code === 'HPE_HEADER_OVERFLOW'
      ? new ShoalError('too_large', `the URL and the headers exceed ${maxHeaderSize} bytes`)
      : new ShoalError('bad_request', 'the request is not valid HTTP')
  const body = JSON.stringify(toProblem(error))
  const head = [
    `HTTP/1.1 ${error.status} ${STATUS_CODES[error.status]}`,
    'content-type: application/problem+json',
    `content-length: ${body.length}`,
    'connection: close',
  ]
  socket.end([...head, '', body].join('\r\n'))
  systemClock.after(lingerMs, () => socket.destroy())
}
