// Converts path and query parameters from strings to the types that their schema declares. Request
// bodies are JSON and are never converted: a quoted number in a body is an error.
import type { TSchema } from 'typebox'

/**
 * Converts the integer, boolean and array properties of `values` in place. Strings that do not parse are
 * left for schema validation to reject.
 */
export function coerce(schema: TSchema | undefined, values: unknown): void {
  const properties = (schema as { properties?: Record<string, { type?: string }> })?.properties
  if (!properties || typeof values !== 'object' || values === null) return
  const record = values as Record<string, unknown>
  for (const [name, { type }] of Object.entries(properties)) {
    const text = record[name]
    if (typeof text !== 'string') continue
    if (type === 'array') record[name] = [text]
    if (type === 'integer' && isExactInteger(text)) record[name] = Number(text)
    if (type === 'boolean' && (text === 'true' || text === 'false')) record[name] = text === 'true'
  }
}

function isExactInteger(text: string): boolean {
  return /^-?\d+$/.test(text) && Number.isSafeInteger(Number(text))
}
