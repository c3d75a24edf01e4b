package replica

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// The files site*.go simulate recoveries. They run block/replica/core, node/recovery and the state machine of
// membership/fsm/storage unmodified, and model the storage worker and the leader around them. Disks and links are
// simpler than in cluster.go, so that a run can cover several disasters.

// site holds the machines, the cluster state and the flushed writes of one volume.
type site struct {
	world
	hosts  []*host
	volume string // volume is the UUID of the volume
	serial uint64 // serial numbers the requests, the processes and the names
	// latency is the delay of all messages and I/O, which therefore stay in order.
	latency time.Duration

	state  *storage.Machine
	index  uint64
	life   uint64          // life is the incarnation of the cluster, which a forced quorum changes
	active map[string]bool // active holds the nodes that are admitted and not fenced
	images []systemDisk    // images has one entry for each host, or none

	written int64   // written is the number of blocks that the client has used
	flushed []int64 // flushed lists the blocks of the writes that must survive
}

// host is a machine with a system disk and a data disk.
type host struct {
	s *site
	systemDisk
	boots  int
	worker *worker // worker is nil while the machine is off

	files *replicaFiles   // files is never nil, but may be empty
	spare []*replicaFiles // spare lists the replicas that were set aside
}

// systemDisk is the name of a node and its copy of the cluster state.
type systemDisk struct {
	name        string
	snapshot    []byte // snapshot is nil if the node has never been a member
	index, life uint64
}

// IsStorage implements storage.Members.
func (s *site) IsStorage(node string) bool { return s.active[node] }

// Format returns the active cluster format.
func (*site) Format() uint32 { return clusterformat.Recovery }

// VolumeGone implements storage.Reservations.
func (*site) VolumeGone(string) {}

// wall returns the time of day. It runs fast, because fsm.Raise assumes that epochs rise more slowly on average than
// they do in a run.
func (s *site) wall() time.Time {
	return time.Date(2027, time.January, 1, 0, 0, 0, 0, time.UTC).Add(1000 * s.now)
}

func (s *site) next() uint64 {
	s.serial++
	return s.serial
}

func (s *site) unique(prefix string) string { return fmt.Sprint(prefix, s.next()) }

// count records that an event or an outcome has occurred.
func (s *site) count(what, format string, a ...any) {
	s.seen[what]++
	s.logf("* "+what+": "+format, a...)
}

func (s *site) record() *storage.Volume { return s.state.Shared().Volumes[s.volume] }

// commit applies a command to the cluster state.
func (s *site) commit(c fsm.Command) error {
	p := reflect.New(reflect.TypeOf(c))
	p.Elem().Set(reflect.ValueOf(c))
	if v, ok := p.Interface().(fsm.Validator); ok {
		if err := v.Validate(); err != nil {
			return err
		}
	}
	s.index++
	was := s.record()
	_, err := s.state.Apply(s.index, p.Interface())
	if err != nil {
		s.logf("%T is refused: %v", c, err)
	} else if v := s.record(); v != nil && (was == nil || was.Config.Epoch != v.Config.Epoch) {
		s.logf("%T: %s, unproven: %t", c, describe(&v.Config), v.Unproven())
	}
	s.notifyWorkers()
	return err
}

func (s *site) notifyWorkers() {
	for _, h := range s.running() {
		h.worker.wake()
	}
}

func (s *site) running() []*host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return h.worker == nil })
}

// online returns the running host with the given name, or nil.
func (s *site) online(node string) *host {
	for _, h := range s.hosts {
		if h.name == node && h.worker != nil {
			return h
		}
	}
	return nil
}

// systemDiskOf returns the current contents of the system disk of h.
func (s *site) systemDiskOf(h *host) systemDisk {
	if h.worker == nil {
		return h.systemDisk
	}
	var b bytes.Buffer
	err := s.state.Snapshot(&b)
	s.check("the cluster state can be saved", err == nil, "%v", err)
	return systemDisk{h.name, b.Bytes(), s.index, s.life}
}

// continueFrom makes the copy on a system disk the cluster state. All machines must be off.
func (s *site) continueFrom(d systemDisk) {
	install, err := s.state.Restore(s.state.Version(), bytes.NewReader(d.snapshot))
	s.check("the cluster state can be loaded", err == nil, "%v", err)
	if err == nil {
		install()
	}
	s.index, s.life = d.index, d.life
	clear(s.active)
	for node, incarnation := range s.state.Shared().Alive() {
		s.active[node] = incarnation != ""
	}
	s.logf("the record is %s", describe(&s.record().Config))
}

// fenceAbsent confirms that every node without a running machine is off.
func (s *site) fenceAbsent() {
	for _, node := range slices.Sorted(maps.Keys(s.active)) {
		if s.active[node] && s.online(node) == nil {
			s.logf("%s is fenced", node)
			s.active[node] = false
			s.index++
			s.state.NodeChanged(s.index, fsm.NodeEvent{What: fsm.NodeFenced, Node: node, Incarnation: s.next(), Dead: true})
			s.notifyWorkers()
		}
	}
}

func (h *host) powerOff() {
	if h.worker == nil {
		return
	}
	s := h.s
	s.logf("%s loses power", h.name)
	h.systemDisk = s.systemDiskOf(h)
	h.worker.disconnect()
	h.worker = nil
	if f := h.files; f.disk != nil {
		f.disk.powerLost(s.r)
	}
	if f := h.files; f.meta != nil {
		f.meta.powerLost(s.r)
	}
	s.after(s.between(300*time.Millisecond, 2*time.Second), s.fenceAbsent)
}

func (h *host) powerOn() {
	if h.worker != nil {
		return
	}
	s := h.s
	h.boots++
	s.logf("%s starts with %s", h.name, h.files)
	s.active[h.name] = true
	h.worker = &worker{host: h, incarnation: s.unique(h.name + "."), discardedHistory: h.snapshot != nil && h.life != s.life,
		leftover: h.files.meta != nil}
	s.mustCommit(storage.WorkerSet{Node: h.name, Incarnation: s.next(), Control: 1, Seq: 1, Worker: h.worker.incarnation})
}

func (s *site) mustCommit(c fsm.Command) {
	err := s.commit(c)
	s.check("valid commands are accepted", err == nil, "%T: %v", c, err)
}
