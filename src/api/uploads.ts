// Lets a route take a file of any size as its body. The handler reads it from the connection.

import type { FastifyInstance, FastifyRequest } from 'fastify'
import { ShoalError } from '../common/errors.ts'
import { fileType } from './endpoints.ts'

declare module 'fastify' {
  interface FastifyContextConfig {
    /** Whether the body is a file. */
    takesFile?: boolean
  }
}

/** The mark by which the OpenAPI document describes such a body. */
export const fileSchema = { 'x-takes-file': true }

/** Makes the server leave the body of an upload unread. */
export function acceptFiles(app: FastifyInstance): void {
  app.addContentTypeParser(fileType, (request, _payload, done) => {
    done(request.routeOptions.config.takesFile ? null : wrongTypeError(request))
  })
}

/** Returns the error for a body whose type is not the one that its route takes. */
export function wrongTypeError({ routeOptions }: FastifyRequest): ShoalError {
  const [name, type] = routeOptions.config.takesFile
    ? ['a file', fileType]
    : ['JSON', 'application/json']
  return new ShoalError('bad_request', `the request body is not declared as ${name}`, {
    next: `send the header "Content-Type: ${type}"`,
  })
}

/**
 * Returns the file in a request. Reading it fails if the client disconnects early, or its token ends.
 * @throws ShoalError `bad_request` if the body has another type.
 */
export function fileOf(request: FastifyRequest): AsyncIterable<Buffer> {
  if (request.headers['content-type']?.startsWith(fileType)) return readParts(request)
  throw wrongTypeError(request)
}

async function* readParts({ raw, ended }: FastifyRequest): AsyncGenerator<Buffer> {
  try {
    // The connection must outlive a failure, so that the client receives the error.
    for await (const part of raw.iterator({ destroyOnReturn: false })) {
      ended.throwIfAborted()
      yield part
    }
  } catch {
    throw new ShoalError('bad_request', 'the upload has ended early')
  } finally {
    // Most clients read the reply only when they have sent everything.
    raw.resume()
  }
}
