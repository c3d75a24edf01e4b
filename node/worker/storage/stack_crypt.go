package storage

import (
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/crypt"
)

// plaintextView returns a device that reads and writes raw with the key of a replica's device
// stack. The device raw holds data from below the encryption layer, such as a snapshot. If the
// replica is not encrypted, the result is raw itself. Closing the result closes raw.
func plaintextView(stack, raw block.Device) block.Device {
	if c := layerOf[*crypt.Device](stack); c != nil {
		return c.View(raw)
	}
	return raw
}
