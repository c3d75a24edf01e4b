package isns

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// maxLoggedRefusals is the number of refusals that a node logs in a minute, for all hosts together.
const maxLoggedRefusals = 256

// refusalLog limits how often refusals are logged, because any host can cause them.
type refusalLog struct {
	mu     sync.Mutex
	logged map[refusalSource]env.Boot
}

// refusalSource counts registrations separately, so that another refused request of the same host
// cannot hide a refused registration.
type refusalSource struct {
	host         netip.Addr
	registration bool
}

// admit reports whether a refusal should be logged. It allows one per minute for each source.
func (l *refusalLog) admit(source refusalSource, now env.Boot) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.logged, func(_ refusalSource, at env.Boot) bool { return now.Sub(at) >= time.Minute })
	if _, recent := l.logged[source]; recent || len(l.logged) >= maxLoggedRefusals {
		return false
	}
	if l.logged == nil {
		l.logged = map[refusalSource]env.Boot{}
	}
	l.logged[source] = now
	return true
}

// logRefusal logs a refused request with its cause. Clients such as tgtd do not report a refusal.
func (s *server) logRefusal(from netip.Addr, m *wire.Message, cause string) {
	if s.refusals.admit(refusalSource{connlimit.Source(from), m.Function == wire.DevAttrReg}, s.Clock.Now()) {
		s.Log.Warn("iSNS request refused", zap.Stringer("from", from), connlimit.Text("name", m.Source()),
			zap.Stringer("request", m.Function), zap.String("why", printable.Line(cause)))
	}
}

// logUndecodable logs a request that was refused before it reached the database.
func (s *server) logUndecodable(from netip.Addr, err *wire.FormatError) {
	s.logRefusal(from, err.Message, err.Error())
}
