package replica

import (
	"testing"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Initiators may query the capacity as soon as a volume is open, and are notified when it changes,
// so the first value must be correct.
func TestSizeBeforeTheFirstRecord(t *testing.T) {
	const size = 1 << 20
	store, err := mem.New(2*size, 512)
	if err != nil {
		t.Fatal(err)
	}
	v := &Volume{log: zap.NewNop(), changed: make(chan struct{}, 1),
		o: Options{Node: "a", Clock: env.Real{}, Config: Config{UUID: "v", Size: size}}}
	v.dev = newDevice(v, store)
	v.mu.m = core.New(core.Options{Node: "a", Incarnation: "a-1", Boot: "boot"}, core.Durable{}, 1)

	v.State()
	if got := v.Device().Info().Size; got != size {
		t.Errorf("a volume of %d bytes says %d before it has taken its record", size, got)
	}
	v.mu.m.Configure(Config{UUID: "v", Epoch: 1, Size: size / 2}, 2)
	v.State()
	if got := v.Device().Info().Size; got != size/2 {
		t.Errorf("the record says %d bytes, the device %d", size/2, got)
	}
}
