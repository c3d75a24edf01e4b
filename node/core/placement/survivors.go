package placement

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

const (
	// SurvivorDelay is the longest time for which SurvivorGuard delays the changes of a group.
	SurvivorDelay = 5 * time.Second
	// requestMemory is how long SurvivorGuard remembers a request. A replica repeats a refused request
	// much sooner, and an admitted request is committed much sooner.
	requestMemory = 2 * time.Second
)

// SurvivorGuard keeps the volumes of a group from surviving on different nodes (SAFETY §12.3). If the link
// between two replicas breaks, each side tries to drop the other, separately for each volume. The guard
// lets the side that wins the first volume win the others too. The zero value is ready for use, and the
// guard is safe for concurrent use.
type SurvivorGuard struct {
	mu       sync.Mutex
	admitted map[string]admittedChange // the changes that may not be committed yet, by volume UUID
	delays   map[string]delay          // by the first address of the group
}

type admittedChange struct {
	config *replica.Config
	at     env.Boot
}

// Check returns an error if the change of a volume's configuration to next must wait. The replica then
// repeats its request. running reports whether a node may be running.
func (s *SurvivorGuard) Check(now env.Boot, st *storage.State, next *replica.Config, running func(node string) bool) error {
	v := st.Volumes[next.UUID]
	if len(st.Addresses) == 0 || v == nil || next.Epoch != v.Config.Epoch+1 || mutation.Off(mutation.GroupKeepsSurvivor) ||
		!slices.ContainsFunc(v.Config.ISR, func(n string) bool { return !next.InSync(n) }) {
		return nil
	}
	for _, g := range st.Groups() {
		if slices.Contains(g.Volumes, next.UUID) && s.wait(now, st, &g, next, running) {
			return api.Errorf(api.CodeConflict, "", "change volume %s: delayed for up to %v, because no node would be "+
				"in sync for all volumes behind %s", v.Name, SurvivorDelay, g.Addresses[0])
		}
	}
	return nil
}

func (s *SurvivorGuard) wait(now env.Boot, st *storage.State, g *storage.Group, next *replica.Config, running func(string) bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.admitted == nil {
		s.admitted, s.delays = map[string]admittedChange{}, map[string]delay{}
	}
	maps.DeleteFunc(s.delays, func(_ string, d delay) bool { return now.Sub(d.last) > requestMemory })
	maps.DeleteFunc(s.admitted, func(id string, a admittedChange) bool {
		return st.Volumes[id] == nil || st.Volumes[id].Config.Epoch > a.config.Epoch || now.Sub(a.at) > requestMemory
	})
	var volumes []*storage.Volume
	for _, id := range g.Volumes {
		if v := st.Volumes[id]; v.State == storage.Ready {
			volumes = append(volumes, v)
		}
	}
	common := slices.DeleteFunc(commonNodes(volumes, func(v *storage.Volume) []string {
		if a := s.admitted[v.Config.UUID].config; a != nil && a.Epoch > v.Config.Epoch {
			return a.ISR
		}
		return v.Config.ISR
	}), func(n string) bool { return !running(n) })

	if len(common) > 0 && !slices.ContainsFunc(common, next.InSync) {
		d := s.delays[g.Addresses[0]]
		age := d.extend(now, requestMemory)
		s.delays[g.Addresses[0]] = d
		if age < SurvivorDelay {
			return true
		}
	}
	if a := s.admitted[next.UUID].config; a == nil || a.Epoch < next.Epoch {
		s.admitted[next.UUID] = admittedChange{next, now}
	}
	return false
}
