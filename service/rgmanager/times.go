package rgmanager

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// term is one part of a time such as "1h30m". A number without a unit is in seconds.
var term = regexp.MustCompile(`^(\d{1,9})\s*(ms|[smhdwy]?)\s*`)

const day = 24 * time.Hour

var units = map[string]time.Duration{"ms": time.Millisecond, "": time.Second, "s": time.Second, "m": time.Minute,
	"h": time.Hour,
	"d": day, "w": 7 * day, "y": 365 * day}

// duration parses a time in rgmanager's syntax. An empty text is zero.
func (m *maker) duration(line int, what, attribute, text string) (sum time.Duration) {
	const longest = 100 * 365 * day
	for rest := strings.ToLower(strings.TrimSpace(text)); rest != ""; {
		match := term.FindStringSubmatch(rest)
		if match == nil {
			m.cannot(line, what+": "+attribute+"="+text, "must be a duration such as 90, 90s, 10m or 1h")
			return 0
		}
		n, _ := strconv.Atoi(match[1]) // it has at most nine digits
		unit := units[match[2]]
		sum, rest = min(sum+min(time.Duration(n), longest/unit)*unit, longest), rest[len(match[0]):]
	}
	return sum
}

// actions returns the timeouts that the <action> elements of a resource set. It lowers the check
// interval of the service to the shortest interval that they specify.
func (m *maker) actions(r *clusterconf.Resource, spec *service.Spec) (out service.Timeouts) {
	for _, e := range r.Actions {
		name, _ := e.Attrs.Get("name")
		name = strings.ToLower(name)
		what := r.ID() + ": action " + name
		timeout := map[string]*time.Duration{"start": &out.Start, "stop": &out.Stop, "status": &out.Check,
			"monitor": &out.Check}[name]
		if timeout == nil || r.Type == "service" {
			m.say(e.Line, clusterconf.Ignored, what, "only the start, stop and status actions of a resource can be configured")
			continue
		}
		for _, a := range e.Attrs {
			switch {
			case a.Name == "name":
			case a.Name == "timeout":
				*timeout = max(*timeout, m.timeout(r, e.Line, what, a))
			case a.Name == "interval" && timeout == &out.Check:
				if d := m.limit(e.Line, what, a); d != 0 && (spec.Interval == 0 || d < spec.Interval) {
					spec.Interval = d
					m.say(e.Line, clusterconf.Changed, what+": interval="+a.Value,
						"the shortest interval applies to all resources of the service")
				}
			default:
				m.say(e.Line, clusterconf.Ignored, what+": "+a.Name+"="+a.Value, "has no effect in Blockhouse")
			}
		}
	}
	return out
}

// enforce is the attribute without which rgmanager enforces no timeout of a resource.
const enforce = "__enforce_timeouts"

// timeout returns the timeout of an action. A timeout that rgmanager did not enforce may be far too
// short, so it applies only if it is long.
func (m *maker) timeout(r *clusterconf.Resource, line int, what string, a clusterconf.Attr) time.Duration {
	d, least := m.limit(line, what, a), time.Minute
	if kinds[r.Type].to == "fs" {
		least = 10 * time.Minute
	}
	if enforced, _ := r.Policy.Get(enforce); d != 0 && d < least && !on(enforced) {
		m.say(line, clusterconf.Changed, what+": timeout="+a.Value,
			"the longer default applies, because "+enforce+" is not set")
		return 0
	}
	return d
}

// limit returns a timeout or an interval within the range that a service can have.
func (m *maker) limit(line int, what string, a clusterconf.Attr) time.Duration {
	d := m.duration(line, what, a.Name, a.Value)
	if d == 0 {
		m.say(line, clusterconf.Changed, what+": "+a.Name+"="+a.Value, "0 is not supported, so the default applies")
		return 0
	}
	limited := min(max(d, service.MinTimeout), service.MaxTimeout)
	if limited != d {
		m.say(line, clusterconf.Changed, what+": "+a.Name+"="+a.Value,
			"is outside the supported range and becomes "+limited.String())
	}
	return limited
}

// durationText formats a time in the syntax that duration parses. It returns "" for zero.
func durationText(d time.Duration) string {
	if d%time.Second != 0 {
		return strconv.FormatInt(d.Milliseconds(), 10) + "ms"
	}
	return number(int(d / time.Second))
}
