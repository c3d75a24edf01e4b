package gray

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// names reports whether a problem names the faulty part of a cell, and the node n that has the part. The
// advice does not count, because it lists everything that could be wrong.
func names(p api.Problem, c cell, n *cluster.Node) bool {
	text := p.What + "; " + p.Cause
	has := func(format string, args ...any) bool {
		return regexp.MustCompile(fmt.Sprintf(format, args...)).MatchString(text)
	}
	if c.part.name == arbiterName {
		return strings.Contains(p.What, "arbiter")
	}
	switch c.part.kind {
	case network:
		return has(`\b(link|network)s?\b`) && strings.Contains(text, subnet(c.part.number))
	case link:
		// Two nodes cannot determine which end of the link between them is faulty.
		return has(`\b(link|network)s?\b`) && has(`%s\b`, regexp.QuoteMeta(address(c.part.number, n.Index))) &&
			(p.Name == n.Name || c.shape == pair)
	case port:
		return p.Name == n.Name && has(`\b%d\b`, c.part.number)
	case process:
		if c.part.name == controlName {
			return p.Name == n.Name && has(`control process|clusterd (does not respond|is not running)`)
		}
		return p.Name == n.Name && has(`%s worker`, c.part.name)
	}
	if c.part.name == dataDisk {
		return p.Name == n.Name && has(`disk[^;]*data_dir|data_dir[^;]*disk`)
	}
	return has(`\b%s\b[^;]*(disk|backing store)|(disk|backing store)[^;]*\b%[1]s\b`, n.Name)
}

// describe formats problems for a message.
func describe(problems []api.Problem) string {
	var b strings.Builder
	for _, p := range problems {
		fmt.Fprintf(&b, "  %s %s: %s: %s\n", p.Code, p.Name, p.What, p.Cause)
	}
	return b.String()
}

// observer polls the status of the healthy nodes, and collects the problems that they report.
type observer struct {
	stop func()

	mu   sync.Mutex
	seen []api.Problem // the latest of each code and object
	// naming is the first problem that named the faulty part, and after is when it appeared.
	naming *api.Problem
	after  time.Duration
}

func (r *rig) observe(ctx context.Context, c cell, faulty *cluster.Node) *observer {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	o, healthy, began := &observer{stop: func() { cancel(); wg.Wait() }}, r.others(faulty), time.Now()
	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			s, _ := get[api.Status](ctx, healthy[i%len(healthy)], api.PathStatus) // a failed query names nothing
			o.mu.Lock()
			for _, p := range s.Problems {
				o.seen = append(slices.DeleteFunc(o.seen, func(x api.Problem) bool { return x.Code == p.Code && x.Name == p.Name }), p)
				if o.naming == nil && names(p, c, faulty) {
					o.naming, o.after = &p, time.Since(began)
				}
			}
			o.mu.Unlock()
			time.Sleep(700 * time.Millisecond)
		}
	})
	return o
}

func (o *observer) named() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.naming != nil
}
