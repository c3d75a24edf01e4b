package detect

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Gone reports whether the kernel that was admitted as m has stopped, given that another kernel has
// appeared under the same node name. A machine runs only one kernel, so the new kernel proves that
// the old one has stopped, but only if it runs on the same machine. A clone of the machine's disk
// can run concurrently, and then the admitted kernel keeps renewing its lease. So the lease must
// have expired, and spoke must be at least as long ago. spoke is when the admitted kernel last
// requested a lease, or 0 if it never did.
func (t *Table) Gone(m Member, spoke, now env.Boot) bool {
	if mutation.Off(mutation.RebootProvesLate) {
		return true
	}
	last, patience := t.last(m), t.cfg.Patience(m)
	silent := now.Sub(last.silent)
	if t.Stalled(now) || last.excused && silent < t.cfg.Quiet {
		return false // its renewals may still be unread
	}
	return silent >= patience && (spoke == 0 || now.Sub(spoke) >= patience)
}
