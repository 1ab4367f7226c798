// Renders src/api/generated/endpoints.ts from the API routes. `npm run fix` writes the result, and
// test/tidy.test.ts checks that the committed file matches.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { routes } from '../src/api/contract.ts'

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

if (process.argv[1] === import.meta.filename)
  writeFileSync(endpointTablePath, renderEndpointTable())
