// Moves the data of an image into the temporary export of a volume, and compares the two. qemu-img does
// the reading and writing (docs/internals/imports.md).

import { join } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import type { Image } from './image.ts'
import { redact } from './layers.ts'
import { createOverlay, nodeName, start, withScratchDir } from './programs.ts'
import type { ProgressSink } from './progress.ts'

/**
 * The arguments with which `qemu-img` copies into an existing raw disk, with several writes in
 * flight.
 */
const convert = ['convert', '-n', '-W', '-O', 'raw']
/** The exit status of `qemu-img compare` for images that differ. */
const differsStatus = 1
/** A copy continues at a multiple of this, which suits every block size. */
const resumeBytes = 2 ** 20
/** The unit in which an update writes: a subcluster of its overlay. */
const blockBytes = 4096

/** An NBD export of this peer. */
export interface CopyTarget {
  socket: string
  name: string
}

/** One image and the export that receives it. Its methods throw ShoalError `io` or `no_space`. */
export class ImageCopy {
  readonly #image: Image
  readonly #target: CopyTarget
  readonly #progress: ProgressSink | null

  constructor(image: Image, target: CopyTarget, progress: ProgressSink | null) {
    this.#image = image
    this.#target = target
    this.#progress = progress
  }

  /** Copies the image into an empty volume. Zeros take no space. */
  async fill(): Promise<void> {
    const { format, name } = this.#image
    await this.#run('copy', [...convert, '--target-is-zero', '-f', format, name, this.#volume()])
  }

  /** Finds the first byte in which the volume differs from the image, and copies the rest. */
  async resume(): Promise<void> {
    const difference = await this.#firstDifference('check of the earlier copy')
    if (difference === null) return
    await this.#copyFrom(difference - (difference % resumeBytes), 'copy')
  }

  /** Copies the image from the byte `offset` to its end. A `label` shows the progress. */
  async #copyFrom(offset: number, label: string | null): Promise<void> {
    await withScratchDir(async dir => {
      // An address cannot be part of a node's options, so an empty overlay stands for the image.
      const filename = join(dir, 'source.qcow2')
      await createOverlay(filename, this.#image, this.#image.size)
      const file = { driver: 'qcow2', file: { driver: 'file', filename } }
      // Such a node must never be compared (test/upstream-faults/qemu-img-compare-raw-window.sh).
      const rest = nodeName({ driver: 'raw', offset, file })
      await this.#run(label, [...convert, '-f', 'raw', rest, this.#volume(offset)], offset)
    })
  }

  /**
   * Reads the image and the volume, and writes only the blocks of 4 KiB that differ. A last block that is
   * shorter is always written.
   */
  async update(): Promise<void> {
    const { size } = this.#image
    // The overlay would pad a short block, and so write beyond the end of the volume.
    const wholeBytes = size - (size % blockBytes)
    if (wholeBytes > 0) await this.#updateUpTo(wholeBytes)
    if (wholeBytes < size) await this.#copyFrom(wholeBytes, null)
  }

  /**
   * Writes the blocks that differ among the first `size` bytes. `qemu-img rebase` copies those into an
   * overlay of the image, and this overlay has the volume as its data file.
   */
  async #updateUpTo(size: number): Promise<void> {
    await withScratchDir(async dir => {
      const path = join(dir, 'changes.qcow2')
      // Creating an overlay erases its data file, so the volume replaces that file only afterwards.
      const placeholder = join(dir, 'placeholder').replaceAll(',', ',,')
      const layout = ['cluster_size=128k', 'extended_l2=on', `data_file=${placeholder}`]
      await createOverlay(path, this.#image, size, layout)
      const overlay = nodeName({
        driver: 'qcow2',
        file: { driver: 'file', filename: path },
        'data-file': { ...this.#export(), discard: 'unmap', 'detect-zeroes': 'unmap' },
      })
      await this.#run('update', ['rebase', '-b', this.#volume(), '-F', 'raw', overlay])
    })
  }

  /** Reads the volume back. @throws ShoalError `conflict` if it differs from the image. */
  async verify({ hasChangeList = false } = {}): Promise<void> {
    const offset = await this.#firstDifference('comparison')
    if (offset === null) return
    const message = `the volume differs from ${this.#image.title} at byte ${offset}`
    if (hasChangeList) {
      throw new ShoalError('conflict', message, {
        why: 'the list of changes is for other snapshots, or the source has changed since it was made',
        next: 'list the changes since the snapshot that you imported, or omit --changes',
      })
    }
    throw new ShoalError('conflict', message, {
      why: 'the source has changed during the import, or does not read the same twice',
      next: 'stop what writes to the source, or import a snapshot of it, and run the command again',
    })
  }

  #firstDifference(label: string): Promise<number | null> {
    const { format, name } = this.#image
    return this.#run(label, ['compare', '-f', format, '-F', 'raw', name, this.#volume()])
  }

  /** Returns QEMU's name for the volume from the byte `offset` on. */
  #volume(offset = 0): string {
    return nodeName({ driver: 'raw', offset, file: this.#export() })
  }

  #export(): object {
    const { socket: path, name } = this.#target
    return { driver: 'nbd', server: { type: 'unix', path }, export: name }
  }

  /**
   * Runs a command of qemu-img on all but the first `skipped` bytes of the disk. Returns the offset of
   * the difference that it reports, if any.
   */
  async #run(
    label: string | null,
    [command, ...args]: string[],
    skipped = 0,
  ): Promise<number | null> {
    const { size, title, name } = this.#image
    const total = size - skipped
    const bar = label === null ? undefined : this.#progress?.(label)
    const program = start(['qemu-img', command!, '-p', ...args])
    let tail = ''
    for await (const chunk of program.output) {
      tail = (tail + chunk).slice(-200)
      const percent = Number([...tail.matchAll(/\(([\d.]+)\/100%\)/g)].at(-1)?.[1] ?? 0)
      if (percent > 0 && percent < 100) bar?.update(Math.floor((total * percent) / 100), total)
    }
    const { status, errors } = await program.exit
    const mismatch = /Content mismatch at offset (\d+)/.exec(tail)
    if (status === 0 || (status === differsStatus && mismatch)) {
      const offset = mismatch && Number(mismatch[1])
      if (offset !== 0) bar?.update(offset ?? total, offset ?? total)
      return offset
    }
    const isFull = errors.includes('No space left')
    throw new ShoalError(isFull ? 'no_space' : 'io', `the import of ${title} failed`, {
      why: redact(errors.replaceAll(name, title)),
      next: isFull
        ? 'free some space, as "shoal df" shows it, and run the command again'
        : 'check the source and "shoal status", and run the command again',
    })
  }
}
