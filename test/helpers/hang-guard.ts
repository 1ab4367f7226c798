/**
 * How long a test waits for a condition before it reports a hang, in milliseconds. The value is
 * generous so that a heavily loaded machine does not reach it; it is not a performance requirement.
 */
export const hangGuardMs = 120_000
