// Upgrades release 1.1 under a mounted ublk device.
import { testDeviceUpgrade } from './device.ts'

testDeviceUpgrade('1.1')
