// Lets a client of a list route ask for only the first few entries that match a search, as the
// console does for lists that can have thousands.
import { Type } from 'typebox'

/** The query parameters with which a list route returns only the first rows that match a search. */
export const firstRowsFields = {
  match: Type.Optional(
    Type.String({
      minLength: 0,
      maxLength: 255,
      description: 'words that must all occur in an entry',
    }),
  ),
  limit: Type.Optional(
    Type.Integer({ minimum: 1, description: 'only this many entries, the most relevant first' }),
  ),
}

/**
 * Returns the rows whose `textsOf` contain all words of `match`, regardless of case. With a `limit`,
 * they are sorted by rising `rankOf`; otherwise they keep their order.
 */
export function firstRows<Row>(
  rows: readonly Row[],
  { match = '', limit }: { match?: string; limit?: number },
  textsOf: (row: Row) => (string | null)[],
  rankOf: (row: Row) => number = () => 0,
): Row[] {
  const words = match.toLowerCase().split(/\s+/)
  const found = rows.filter(row => {
    const text = textsOf(row).join(' ').toLowerCase()
    return words.every(word => text.includes(word))
  })
  return limit === undefined ? found : found.sort((a, b) => rankOf(a) - rankOf(b)).slice(0, limit)
}
