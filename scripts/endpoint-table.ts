// Renders src/api/generated/endpoints.ts and the OpenAPI document from the API routes. `npm run fix`
// writes the results, and test/tidy.test.ts checks that the committed files match.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { routes } from '../src/api/contract.ts'
import { openApiDocument } from '../src/api/openapi/document.ts'
import { createServer } from '../src/api/server.ts'
import type { Services } from '../src/api/services.ts'
import { programVersion } from '../src/common/version.ts'

/** The absolute path of the generated file. */
export const endpointTablePath = join(import.meta.dirname, '../src/api/generated/endpoints.ts')

/** Returns the content that the generated file must have. */
export function renderEndpointTable(): string {
  const rows = Object.entries(routes).map(([name, route]) => `  '${name}': '${route.endpoint}',\n`)
  return (
    '// The HTTP method and path of every API endpoint, by name.\n' +
    '// Generated from src/api/routes/ by scripts/endpoint-table.ts. Do not edit: run `npm run fix`.\n' +
    `export const endpoints = {\n${rows.join('')}} as const\n`
  )
}

/** The absolute path of the committed OpenAPI document. */
export const openApiPath = join(import.meta.dirname, '../docs/openapi.json')

/** Returns the document that GET /v1/openapi.json serves, or with `isComplete` that of `?all=true`. */
export async function renderOpenApi(isComplete = false): Promise<string> {
  // No request is handled, so no service is called.
  const app = await createServer({} as Services, programVersion())
  await app.ready()
  return `${JSON.stringify(openApiDocument(app, isComplete), null, 2)}\n`
}

if (process.argv[1] === import.meta.filename) {
  writeFileSync(endpointTablePath, renderEndpointTable())
  writeFileSync(openApiPath, await renderOpenApi())
}
