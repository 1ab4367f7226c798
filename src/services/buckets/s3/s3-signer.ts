// Signs the requests of `S3Bucket` with AWS Signature Version 4. The library builds the canonical request.
import { createHmac, hash } from 'node:crypto'
import { AwsV4Signer } from 'aws4fetch'

/** The signing key of the last request. The next request nearly always has the same. */
let lastKey: { inputs: string; key: Buffer } | undefined

/**
 * A signer that computes its codes on the calling thread. The library's own uses WebCrypto, which passes
 * six jobs for each request through Node's thread pool, and so takes many times the processor time.
 */
export class S3Signer extends AwsV4Signer {
  override async signature(): Promise<string> {
    const request = hash('sha256', await this.canonicalString())
    const text = ['AWS4-HMAC-SHA256', this.datetime, this.credentialString, request].join('\n')
    return createHmac('sha256', this.#signingKey()).update(text).digest('hex')
  }

  /** Returns the key that is derived from the secret, the date, the region and the service. */
  #signingKey(): Buffer {
    const fields = [this.datetime.slice(0, 8), this.region, this.service, 'aws4_request']
    const inputs = JSON.stringify([this.secretAccessKey, fields])
    if (lastKey?.inputs === inputs) return lastKey.key
    let key = Buffer.from(`AWS4${this.secretAccessKey}`)
    for (const field of fields) key = createHmac('sha256', key).update(field).digest()
    lastKey = { inputs, key }
    return key
  }
}
