// Puts a verdict into one sentence, with the operator's next step. The function is pure.
import { formatCount, formatLatency, formatThroughput } from '../../../common/text/figures.ts'
import { singleDiskShareMin } from '../../cluster/stats/delay.ts'
import type { Figures, Period } from './period.ts'
import type { Cause, Verdict } from './verdict.ts'

/** The names that a sentence may use. */
export interface Naming {
  /** Returns undefined for a volume that the reader must not see. */
  volume: (id: Figures['id']) => string | undefined
  peer: (id: number) => string
  peerOfDisk: (id: number) => string
}

/** The wording of a verdict. `next` is null if there is nothing to do. */
export interface Wording {
  summary: string
  next: string | null
}

interface Subject extends Verdict {
  own: Figures
  name: string
  minute: Period
  names: Naming
}

const neighboursNamed = 3

/** Describes the verdict about the volume `name` in `minute`. */
export function wordingOf(verdict: Verdict, name: string, minute: Period, names: Naming): Wording {
  const { own, cause, meanUs } = verdict
  if (!own || (cause === 'none' && meanUs === null))
    return { summary: `${cleared(minute)}: ${name} sent no reads or writes.`, next: null }
  return wordings[cause]({ ...verdict, own, name, minute, names })
}

const wordings: Record<Cause, (subject: Subject) => Wording> = {
  none: subject => {
    const { name, meanUs, usualUs } = subject
    const usual = `${formatLatency(meanUs)} on average, and usually take ${formatLatency(usualUs)}`
    return {
      summary: `${cleared(subject.minute)}: the requests of ${name} took ${usual}.`,
      next: null,
    }
  },
  unknown: ({ own, name, names, meanUs }) => {
    const why =
      own.missing_s > 0
        ? `${names.peer(own.peer)}, where ${name} was in use, sent no figures for ${own.missing_s} s`
        : `the requests of ${name} took ${formatLatency(meanUs)} on average, but it has too few other minutes with I/O to compare`
    return { summary: `The recording cannot tell: ${why}.`, next: null }
  },
  limit: subject => ({
    summary: slow(subject, `they waited ${formatLatency(subject.own.limit_us)} at its I/O limit`),
    next: `raise the limit of the volume, of its policy or of its project: shoal volume show ${subject.name}`,
  }),
  link: subject => {
    const { own, names } = subject
    const link = `the link from ${names.peer(own.peer)} to ${names.peerOfDisk(own.disk)}`
    const fault = own.link_fault ? 'was faulty' : 'was slow'
    const trip = own.rtt_us > 0 ? `, with a round trip of ${formatLatency(own.rtt_us)}` : ''
    return {
      summary: slow(subject, `${link} ${fault}${trip}`),
      next: 'check the network: shoal peer links',
    }
  },
  disk: subject => {
    const { id, us, usualUs } = subject.disk!
    const usual = usualUs === null ? '' : ` instead of ${formatLatency(usualUs)}`
    const reason = `${diskName(subject, id)} was slow, and took ${formatLatency(us)}${usual}`
    return { summary: slow(subject, reason), next: `check the drive: shoal disk show ${id}` }
  },
  neighbour: subject => {
    const surging = subject.neighbours.filter(one => one.isSurging).slice(0, neighboursNamed)
    const named = surging.flatMap(({ figures }) => {
      const name = subject.names.volume(figures.id)
      return name === undefined ? [] : { name, rates: rates(figures, subject.minute) }
    })
    const others = named.length === 0 || named.length < surging.length ? ['other volumes'] : []
    const all = [...named.map(one => `${one.name} (${one.rates})`), ...others]
    return {
      summary: slow(subject, `${new Intl.ListFormat('en').format(all)} kept its disks busy`),
      next: `limit the busy volume: shoal volume set ${named[0]?.name ?? 'VOLUME'} --iops-max N --bandwidth-max RATE`,
    }
  },
  rebuild: subject => {
    const { copy_rate } = subject.own
    const rate = copy_rate > 0 ? `, at ${formatThroughput(copy_rate)}` : ''
    return {
      summary: slow(subject, `a rebuild or a rebalance was copying data on its disks${rate}`),
      next: 'see whether it still runs: shoal task list',
    }
  },
  load: subject => ({
    summary: slow(
      subject,
      `it sent far more I/O than usual (${rates(subject.own, subject.minute)})`,
    ),
    next: 'find out what its application did at that time',
  }),
  queue: subject => ({
    summary: slow(
      subject,
      'they waited for overlapping writes, a change of replicas, or free space',
    ),
    next: 'look for a failure or a full disk in the events of that time',
  }),
  disks: subject => {
    const { disk, disk_percent } = subject.own
    const awaited =
      disk_percent > 100 * singleDiskShareMin
        ? `${diskName(subject, disk)}, which was not slow itself, so for its server or the network`
        : 'its disks, for a reason that was not recorded'
    return {
      summary: slow(subject, `they waited for ${awaited}`),
      next: 'check whether other programs used the drives, the processors or the network at that time',
    }
  },
  stall: subject => {
    const { own, name, minute } = subject
    const slowest = minute.details?.slowest.find(one => one.volume === own.id)
    const longestUs = Math.max(own.longest_us, slowest?.total_us ?? 0)
    const isForDisk = slowest?.waited_disk && slowest.waited_us > longestUs / 2
    const awaited = isForDisk ? `, waiting for ${diskName(subject, slowest.waited_disk!)}` : ''
    const what =
      own.stalled_s > 0
        ? `no request of ${name} completed for at least ${own.stalled_s} s`
        : `${name} stalled, and a request took ${slowest ? '' : 'more than '}${formatLatency(longestUs)}`
    return {
      summary: `It was the storage: ${what}${awaited}.`,
      next: 'look for a failure in the events of that time',
    }
  },
  errors: ({ own, name }) => ({
    summary: `It was the storage: ${own.errors} of the requests of ${name} failed.`,
    next: 'look for a failure or a full pool in the events of that time',
  }),
}

/** A minute that was recorded only in part proves nothing about the rest. */
function cleared({ seconds }: Period): string {
  const part = seconds < 55 ? ` in the ${Math.round(seconds)} s that are recorded` : ''
  return `It was not the storage${part}`
}

/** Returns the sentence about a volume that was slow for `reason`. */
function slow({ cause, name, meanUs, usualUs, spike }: Subject, reason: string): string {
  const isAboveUsual = usualUs !== null && meanUs! > 1.5 * usualUs
  const usual = isAboveUsual ? ` instead of the usual ${formatLatency(usualUs)}` : ''
  const latency = spike
    ? `some requests of ${name} took ${formatLatency(spike.us)} instead of the usual ${formatLatency(spike.usualUs)}`
    : `the requests of ${name} took ${formatLatency(meanUs)}${usual}`
  const answer = cause === 'load' ? "It was the volume's own load" : 'It was the storage'
  return `${answer}: ${latency}, because ${reason}.`
}

function diskName({ names }: Subject, disk: number): string {
  return `disk ${disk} on ${names.peerOfDisk(disk)}`
}

function rates(figures: Figures, { seconds }: Period): string {
  const iops = formatCount((figures.read_ops + figures.write_ops) / seconds)
  return `${iops} IOPS, ${formatThroughput((figures.read_bytes + figures.write_bytes) / seconds)}`
}
