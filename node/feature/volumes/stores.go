package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/integrity"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/store"
	"github.com/blockhouse-san/blockhouse/block/storeurl"
	"github.com/blockhouse-san/blockhouse/clvm/lvmap"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Stores inspects the backing stores and the replica files of the nodes.
type Stores struct {
	localnode.Base
	Table *lease.Table
	Life  func() uint64 // returns the incarnation of the cluster

	// tidy lists the nodes that have no replica of an unrecorded volume.
	tidy tidyNodes
}

// StoreProbe is a request that a node open a backing store in the same way as its worker will.
type StoreProbe struct {
	Store     string `json:"store"`
	BlockSize int    `json:"block_size"`
	// Look requests only the size, and works even if the store is in use.
	Look bool `json:"look,omitempty"`
}

// StoreProbed is the response to a StoreProbe.
type StoreProbed struct {
	Size int64 `json:"size"`
	// LV is the UUID of the backing store if it is a shared logical volume.
	LV string `json:"lv,omitempty"`
}

// probe checks that the backing store can be opened, and returns its size. It opens only the base
// store and leaves the wrappers to the worker.
func (m *Stores) probe(ctx context.Context, q StoreProbe) (StoreProbed, error) {
	u, err := storeurl.Parse(q.Store)
	if err != nil {
		return StoreProbed{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	lv := sharedLVOf(ctx, u)
	if q.Look {
		size, err := storeSize(ctx, u.Base(), q.BlockSize, m.recordedLV(q.Store))
		return StoreProbed{size, lv}, err
	}
	o := store.Options{BlockSize: q.BlockSize, Cache: file.Buffered, LVM: lvmap.Here{}}
	if lv != "" {
		o.LVM = m.lvOpener()
	}
	d, err := store.Open(ctx, u.Base(), o)
	if err != nil {
		code, next := api.CodeUsage, ""
		switch {
		case errors.Is(err, file.ErrInUse):
			code = api.CodeConflict
			if v := m.sameFile(u.Base().Path); v != "" {
				return StoreProbed{}, api.Errorf(code, advice.Run("volume show %s", v),
					"%s is already the backing store of volume %s, under a different path", q.Store, v)
			}
		case errors.Is(err, block.ErrUnreachable):
			code, next = api.CodeUnreachable, "start the server of the backing store, then repeat the command"
		}
		return StoreProbed{}, api.Errorf(code, next, "%v", err)
	}
	size := d.Info().Size
	if err := d.Close(); err != nil {
		return StoreProbed{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	return StoreProbed{size, lv}, nil
}

// recordedLV returns the UUID of the logical volume from which this node has served a store, or "".
func (m *Stores) recordedLV(store string) string {
	for id, v := range m.Storage().Volumes {
		if v.Store == store && v.Config.Primary == m.Self().Node {
			lv, _ := volumedir.RecordedLV(m.Config.VolumeDir(), id) // without the UUID, the name decides
			return lv
		}
	}
	return ""
}

// sameFile returns the name of the volume on this node whose backing store is the same file or
// device as path, even under a different name.
func (m *Stores) sameFile(path string) (name string) {
	st, err := os.Stat(path)
	if err != nil {
		return ""
	}
	node := m.Self().Node
	m.Cluster().Read(func(v machines.View) {
		s := v.Storage.State()
		for _, x := range s.ListVolumes() {
			u, err := storeurl.Parse(x.Store)
			if err != nil || x.Config.Primary != node || u.Base().Path == "" {
				continue
			}
			if o, err := os.Stat(u.Base().Path); err == nil && os.SameFile(st, o) {
				name = x.Name
			}
		}
	})
	return name
}

// probeOn probes a backing store on the given node.
func (m *Stores) probeOn(ctx context.Context, node string, q StoreProbe) (StoreProbed, error) {
	if node == m.Self().Node {
		return m.probe(ctx, q)
	}
	n, err := m.Peer(node)
	if err != nil {
		return StoreProbed{}, err
	}
	return api.Call(ctx, m.Client(n), routeStoreProbe, q)
}

var routeStoreProbe = httpapi.NodeRoute[StoreProbe, StoreProbed]("POST", PathStoreProbe, api.ForMembers)

func (m *Stores) storeProbeHandler(ctx context.Context, _ api.Principal, q StoreProbe) (StoreProbed, error) {
	return m.probe(ctx, q)
}

// probeStore completes a request for a volume on a backing store. It fills in the canonical URL,
// the size of the store and, as the default node, the node that received the request. It returns
// the UUID of the logical volume if the store is a shared one.
func (m *Stores) probeStore(ctx context.Context, who api.Principal, q *api.VolumeCreate) (lv string, err error) {
	if q.Store == "" {
		return lv, nil
	}
	if err := who.Require(api.RoleAdmin, "create a volume on a backing store"); err != nil {
		return "", err
	}
	u, err := storeurl.Parse(q.Store)
	if err != nil {
		return "", api.Errorf(api.CodeUsage, "", "%v", err)
	}
	switch u.WantsIntegrity() {
	case "on":
		q.Integrity = true
	case "off":
		if q.Integrity {
			return "", api.Errorf(api.CodeUsage, "",
				"the request enables checksums (--integrity), but the URL of the backing store has integrity=off")
		}
	}
	q.Store = u.String()
	if !u.OwnSize() {
		switch {
		case q.Size == 0:
			return "", api.Errorf(api.CodeUsage, "", "backing store %s has no fixed size: specify one with --size", q.Store)
		case q.Integrity:
			return "", api.Errorf(api.CodeUsage, "", "checksums (--integrity) are not supported on an in-memory backing store")
		}
		return lv, nil
	}
	if q.Node == "" {
		if q.Node = httpapi.Forwarder(ctx); q.Node == "" {
			q.Node = m.Self().Node
		}
	}
	if u.Base().Scheme == storeurl.LVM { // a node other than the requested one may serve a shared LV
		seen, err := m.probeOn(ctx, q.Node, StoreProbe{Store: q.Store, BlockSize: q.BlockSize, Look: true})
		if err == nil {
			lv = seen.LV
		}
	}
	// A backing store that is in use must not be opened a second time.
	var other *storage.Volume
	m.Cluster().Read(func(v machines.View) {
		s := v.Storage.State()
		if other = s.VolumeOfLV(lv); other == nil {
			other = s.VolumeOn(q.Store, q.Node)
		}
	})
	if other != nil {
		if other.Name != q.Name {
			return "", api.Errorf(api.CodeConflict, advice.Run("volume show %s", other.Name),
				"%s on %s is already the backing store of volume %s", q.Store, other.Config.Primary, other.Name)
		}
		q.Size = cmp.Or(q.Size, other.Config.Size) // a repeated request
		return lv, nil
	}
	got, err := m.probeOn(ctx, q.Node, StoreProbe{Store: q.Store, BlockSize: q.BlockSize})
	if err != nil {
		return "", err
	}
	if lv = got.LV; lv != "" && q.Integrity {
		return "", api.Errorf(api.CodeUsage, "omit --integrity",
			"cannot enable checksums: any node can serve the shared logical volume %s, "+
				"but the checksums would be stored on only one node", q.Store)
	}
	if q.Size != 0 && q.Size != got.Size {
		return "", api.Errorf(api.CodeUsage, "omit --size to use the size of the backing store",
			"backing store %s has %d bytes, but the request specifies %d", q.Store, got.Size, q.Size)
	}
	q.Size = got.Size
	return lv, nil
}

// storeFailed returns a node that cannot create or serve its backing store for a new volume, and
// the reason. Both results are empty if no node has reported a failure.
func (m *Catalog) storeFailed(v *storage.Volume) (node, why string) {
	leases := m.Table.Leases()
	for _, n := range v.Config.ISR {
		if r := leases[n].Report(v.Config.UUID); r != nil && (r.State == "error" || r.State == "failed") {
			return n, r.Error
		}
	}
	return "", ""
}

// EmitCheckEvents emits events for the checksum errors and the finished scrubs and comparisons that are
// new in a node's volume reports.
func (m *Recorder) EmitCheckEvents(node string, before, now []ipc.VolumeReport) {
	if ipc.Same(before, now) {
		return
	}
	old := make(map[string]ipc.VolumeReport, len(before))
	for _, r := range before {
		old[r.UUID] = r
	}
	// A short pass can finish without ever being reported as running.
	ended := func(was, is string, began, begins time.Time) bool {
		return is != "" && is != "running" && (was == "running" || !began.Equal(begins))
	}
	for _, r := range now {
		if r == old[r.UUID] {
			continue
		}
		was, c := old[r.UUID].Checks, r.Checks
		known := was != nil
		if !known {
			was = &integrity.Stats{}
		}
		if c == nil {
			c = was
		}
		scrubbed := known && ended(was.Scrub.State, c.Scrub.State, was.Scrub.Began, c.Scrub.Began)
		compared := false
		if o := old[r.UUID].Replica; o != nil && r.Replica != nil && !r.Replica.Verify.Interrupted {
			compared = ended(o.Verify.State, r.Replica.Verify.State, o.Verify.Began, r.Replica.Verify.Began)
		}
		if c.BadUnits <= was.BadUnits && c.Adopted <= was.Adopted && !scrubbed && !compared {
			continue
		}
		name := r.UUID
		m.Cluster().Read(func(v machines.View) {
			if x, ok := v.Storage.Volume(r.UUID); ok {
				name = x.Name
			}
		})
		data := map[string]any{"volume": name, "node": node}
		if c.BadUnits > was.BadUnits {
			m.Event("volume.damaged",
				fmt.Sprintf("volume %s on %s: %d blocks of 4 KiB do not match their checksums, at offsets %v", name,
					node, c.BadUnits, c.Bad), data)
		}
		if c.Adopted > was.Adopted {
			m.Event("volume.doubt",
				fmt.Sprintf("volume %s on %s: %d KiB that were written shortly before a crash could not be verified and "+
					"were accepted; check the filesystem or database on the volume", name, node, 4*c.Adopted), data)
		}
		s := c.Scrub
		if scrubbed {
			m.Event("volume.scrubbed",
				fmt.Sprintf("the scrub of volume %s on %s is %s after %d of %d bytes: %d damaged blocks", name, node,
					s.State, s.Done, s.Size, s.Bad), data)
		}
		if compared {
			m.Event("volume.compared", comparedText(name, &r.Replica.Verify), data)
		}
	}
}

// comparedText returns the message of the event that is emitted when a comparison ends.
func comparedText(name string, v *replica.Verify) string {
	out := fmt.Sprintf("the replica comparison of volume %s is %s after %d of %d bytes: ", name, v.State, v.Done, v.Size)
	if v.Differ == 0 {
		return out + "no differences were found"
	}
	out += fmt.Sprintf("%d damaged or differing bytes were repaired", v.Differ-v.Open)
	if v.Open > 0 {
		out += fmt.Sprintf("; %d bytes still differ, and the cluster cannot determine which replica is correct; "+
			"choose one with %s", v.Open, advice.Run("volume recover %s --from NODE", name))
	}
	return out
}
