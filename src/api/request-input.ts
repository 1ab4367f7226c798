// Reads the input of every request: it sets the time in which the body must arrive, decodes that, and
// refuses what no schema can describe.
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { BodyDeadline } from '../common/body-deadline.ts'
import { checkParsed } from '../common/parsed-input.ts'
import { decodeText } from '../common/text/decode.ts'

/** The largest body of a route that has no limit of its own. It gets the usual time to arrive. */
export const bodyBytesMax = 1024 * 1024
/** How many times the usual time an upload may pause, for example while its source is being unpacked. */
export const uploadSilenceFactor = 10

/** Installs the hooks and the parser. They run after the guard, so a stranger gets no more time. */
export function readInput(app: FastifyInstance): void {
  app.addHook('preParsing', async ({ raw, routeOptions, params, query }) => {
    checkParsed([params, query], 'the URL')
    const deadline = BodyDeadline.of(raw)
    if (routeOptions.config.takesFile) deadline?.limitSilence(uploadSilenceFactor)
    else if (routeOptions.bodyLimit > bodyBytesMax)
      deadline?.extend(routeOptions.bodyLimit / bodyBytesMax)
  })
  const parseJson = app.getDefaultJsonParser('error', 'error')
  const title = 'the request body'
  app.addContentTypeParser<Buffer>(
    'application/json',
    { parseAs: 'buffer' },
    async (request: FastifyRequest, bytes: Buffer) => {
      const { promise, resolve, reject } = Promise.withResolvers<unknown>()
      parseJson(request, decodeText(bytes, title), (error, body) =>
        error ? reject(error) : resolve(body),
      )
      return checkParsed(await promise, title)
    },
  )
}
