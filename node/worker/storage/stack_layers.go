package storage

import (
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
)

// layerOf returns the topmost layer of type T in a device stack, or the zero value.
func layerOf[T block.Device](d block.Device) T {
	for {
		if layer, ok := d.(T); ok {
			return layer
		}
		wrapper, ok := d.(block.Wrapper)
		if !ok {
			var none T
			return none
		}
		d = wrapper.Inner()
	}
}

// checksumsOf returns the checksum layer in a device stack, or nil.
func checksumsOf(d block.Device) *integrity.Device { return layerOf[*integrity.Device](d) }

// fileOf returns the file or disk below a device, or nil.
func fileOf(d block.Device) *file.File { return layerOf[*file.File](d) }

// lvOf returns the logical volume below a device, or nil.
func lvOf(d block.Device) *lvmap.Device { return layerOf[*lvmap.Device](d) }

// engineOf returns the name of the I/O engine of a file or disk backing store. The result is "aio"
// only if every layer above the file passes asynchronous commands on.
func engineOf(d block.Device) string {
	if fileOf(d) == nil {
		return ""
	}
	if s, ok := d.(block.ReadStarter); ok && s.StartsReads() {
		return "aio"
	}
	return "threads"
}

// whyCached returns why a store uses the page cache against its configuration, or "".
func whyCached(d block.Device) string {
	if f := fileOf(d); f != nil && f.WhyCached() != nil {
		return f.WhyCached().Error()
	}
	return ""
}
