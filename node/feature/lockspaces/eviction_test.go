package lockspaces

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const diskTarget = "iqn.2026-01.test:disk"

// strandedScene has a filesystem on n2 and n3, of which only n3 reaches the primary and leader n1.
type strandedScene struct {
	*lockspaces
	t        *testing.T
	clock    *env.Manual
	volume   string
	sessions []api.Session
}

func newStrandedScene(t *testing.T) *strandedScene {
	t.Parallel()
	clock, id := env.NewManual(env.Boot(time.Hour)), uuid.New()
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4")
	deps := feature.Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock)}
	deps.Lead = leader.New(t.Context(), leader.Deps{Base: deps.Base, Raft: h.Raft, Table: deps.Table})
	s := &strandedScene{lockspaces: &lockspaces{Deps: deps}, t: t, clock: clock, volume: id.String()}
	for _, m := range s.Active() {
		s.must(members.ReportFormat{Node: m.Node, Format: machines.Format})
	}
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	s.must(settings.Activate{Format: machines.Format},
		storage.VolumeCreate{Request: "fs", Volume: storage.NewVolume{Name: "fs", Identity: names, Config: replica.Config{
			UUID: s.volume, Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: "n1", ISR: []string{"n1"}}}},
		storage.VolumeReady{UUID: s.volume, Epoch: 1})
	for _, n := range []string{"n2", "n3"} {
		s.must(members.ReportInitiators{Node: n, Incarnation: 1, Names: []string{initiatorOf(n)}},
			storage.DiskAttach{Volume: s.volume, Target: diskTarget, Host: n, Member: true, Shared: true,
				Initiator: initiatorOf(n), Account: "disk:fs@" + n, Sealed: make([]byte, 32), Key: "0123456789abcdef"},
			lockspace.Take{Incarnation: 1, Claim: lockspace.Claim{ID: n, Node: n, Kind: lockspace.SharedMount, Device: "8:0",
				Table: "c:fs", Disk: lockspace.Disk{WWIDs: []string{"naa." + names.NAA}}}})
	}
	s.logIn("n3", diskTarget)
	return s
}

func initiatorOf(node string) string { return "iqn.2026-01.test:" + node }

func (s *strandedScene) must(commands ...fsm.Command) {
	s.t.Helper()
	for _, c := range commands {
		localnodetest.Must(s.t, s.Raft, c)
	}
}

func (s *strandedScene) logIn(node, target string) {
	s.sessions = append(s.sessions, api.Session{Target: target, Initiator: initiatorOf(node)})
}

// evictsWithin runs the leader task for the time d, and reports whether n2 is then evicted.
func (s *strandedScene) evictsWithin(d time.Duration) bool {
	for range d / time.Second {
		s.clock.Step(time.Second)
		for _, r := range []lease.Renewal{{Node: "n2"}, {Node: "n3"},
			{Node: "n1", Sessions: s.sessions, Volumes: []ipc.VolumeReport{{UUID: s.volume, State: "serving"}}}} {
			r.Incarnation, r.Mounts = 1, []string{"c:fs"}
			s.Table.RecordRenewal(r, s.Raft.Term(), nil)
		}
		s.evictStranded(s.t.Context())
	}
	rec, _ := s.Record("n2")
	return !rec.Active()
}

func TestAnEvictionNeedsAnUninterruptedMinute(t *testing.T) {
	s := newStrandedScene(t)
	localnodetest.Volume(t, s.Raft, "n1")
	s.logIn("n3", "iqn.2026-01.test:t") // the LUN of another host does not protect n2
	if s.evictsWithin(strandedTimeout) {
		t.Fatal("n2 was evicted early")
	}
	s.logIn("n2", diskTarget)
	s.evictsWithin(time.Second)
	s.sessions = s.sessions[:2]
	if s.evictsWithin(strandedTimeout) {
		t.Fatal("the time before the last session has counted")
	}
	s.clock.Step(strandedTimeout)
	if s.evictsWithin(strandedTimeout) {
		t.Fatal("a stall of the leader has counted")
	}
	if !s.evictsWithin(time.Second) || len(s.Active()) != 3 {
		t.Errorf("the members are %v, want all except n2", s.Active())
	}
}

func TestAStrandedHostIsSpared(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, change := range map[string]func(*strandedScene){
		"an open fence": func(s *strandedScene) {
			s.must(members.Evict{Now: s.clock.Wall(), Node: "n4", Incarnation: 1, BootID: "b", Reason: "silent"})
		},
		"a service": func(s *strandedScene) {
			s.must(service.Define{Request: "r", Spec: service.Spec{Name: "db", Resources: []service.Resource{{Type: "script", Name: "db"}}}},
				service.Place{Name: "db", Node: "n2", Incarnation: 1, Now: s.clock.Wall()})
		},
		"foreign disks": func(s *strandedScene) {
			s.must(settings.Set{Key: fencing.BeyondKey("n2"), Value: fencing.BeyondValue(1, "an array")})
		},
		"a duplicate initiator name": func(s *strandedScene) {
			s.must(members.ReportInitiators{Node: "n4", Incarnation: 1, Names: []string{initiatorOf("n2")}})
		},
		"the only replica": func(s *strandedScene) { localnodetest.Volume(s.t, s.Raft, "n2") },
		"a working LUN": func(s *strandedScene) {
			localnodetest.Volume(s.t, s.Raft, "n1")
			s.logIn("n2", "iqn.2026-01.test:t")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStrandedScene(t)
			change(s)
			if s.evictsWithin(2 * strandedTimeout) {
				t.Error("n2 was evicted")
			}
		})
	}
}
