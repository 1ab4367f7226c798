// Upgrades release 1.1 under a mounted ublk device.
import { deviceUpgrade } from './device.ts'

deviceUpgrade('1.1').run()
