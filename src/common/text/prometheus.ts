// Renders metric families in the Prometheus text format, for the daemon and the CSI driver.

/** The labels of a series, and its value. A series without a value is omitted. */
export type Sample = [labels: Record<string, string | number>, value: number | null | undefined]

/** Renders one gauge with its series. */
export function gauge(name: string, help: string, samples: readonly Sample[]): string[] {
  return family('gauge', name, help, samples)
}

/** Renders one counter with its series. */
export function counter(name: string, help: string, samples: readonly Sample[]): string[] {
  return family('counter', name, help, samples)
}

function family(type: string, name: string, help: string, samples: readonly Sample[]): string[] {
  const lines = samples.flatMap(([labels, value]) => {
    const pairs = Object.entries(labels).map(([key, text]) => `${key}=${JSON.stringify(`${text}`)}`)
    return value === null || value === undefined ? [] : [`${name}{${pairs.join(',')}} ${value}`]
  })
  return [`# HELP ${name} ${help}`, `# TYPE ${name} ${type}`, ...lines]
}
