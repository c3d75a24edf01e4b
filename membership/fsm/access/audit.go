package access

import (
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The audit log keeps this many entries in each of its two parts. Tokens, viewers and denied requests
// have a part of their own, so that they cannot push out the changes that users and root have made.
const (
	KeptUserEntries  = 10000
	KeptOtherEntries = 5000
)

// MaxAuditBatch limits the entries of one AuditAppend.
const MaxAuditBatch = 100

// maxAuditEntry limits the text of one entry, in bytes.
const maxAuditEntry = 4096

// AuditEntry records one request. api.AuditEntry explains the fields.
type AuditEntry struct {
	Seq uint64 `json:"seq,omitempty"` // set by Apply
	// Nonce is random. It keeps an entry that a node sends twice from being stored twice.
	Nonce      string    `json:"nonce"`
	Time       time.Time `json:"time"`
	Kind       string    `json:"kind"`
	Name       string    `json:"name"`
	Credential string    `json:"credential,omitempty"`
	Login      string    `json:"login,omitempty"`
	Address    string    `json:"address"`
	Node       string    `json:"node"`
	Method     string    `json:"method"`
	Path       string    `json:"path"`
	Request    string    `json:"request,omitempty"`
	Result     string    `json:"result"`
	Reason     string    `json:"reason,omitempty"`
	// Viewer reports that the user had the role viewer, which can only log in and change its own account.
	Viewer bool `json:"viewer,omitempty"`
}

// byUser reports whether the entry belongs to the part of users and root.
func (e *AuditEntry) byUser() bool {
	return (e.Kind == KindUser || e.Kind == "root") && e.Result != "denied" && !e.Viewer
}

// auditLog has the entries, oldest first. A stored entry is never modified, so readers may share
// the slices.
type auditLog struct {
	Seq    uint64       `json:"seq"`
	Users  []AuditEntry `json:"users,omitempty"`
	Others []AuditEntry `json:"others,omitempty"`
}

// AuditAppend adds entries to the audit log. Value: nil.
type AuditAppend struct {
	Entries []AuditEntry `json:"entries"`
}

// FSMKind implements fsm.Command.
func (AuditAppend) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Access, kindAuditAppend, 1 }

// Validate implements fsm.Validator.
func (c *AuditAppend) Validate() error {
	if len(c.Entries) > MaxAuditBatch {
		return fmt.Errorf("append to the audit log: %d entries, but the limit is %d", len(c.Entries), MaxAuditBatch)
	}
	for _, e := range c.Entries {
		size := 0
		for _, s := range []string{e.Nonce, e.Kind, e.Name, e.Credential, e.Login, e.Address, e.Node, e.Method, e.Path,
			e.Request, e.Result, e.Reason} {
			size += len(s)
		}
		if size > maxAuditEntry || e.Nonce == "" {
			return fmt.Errorf("append to the audit log: an entry must have a nonce and be at most %d bytes long",
				maxAuditEntry)
		}
	}
	return nil
}

// duplicateWindow is the number of recent entries among which a repeated entry is recognized.
const duplicateWindow = 1000

func (c *AuditAppend) apply(m *Machine) (any, error) {
	log := &m.s.Audit
	for _, e := range c.Entries {
		part, kept := &log.Others, KeptOtherEntries
		if e.byUser() {
			part, kept = &log.Users, KeptUserEntries
		}
		recent := (*part)[max(0, len(*part)-duplicateWindow):]
		if slices.ContainsFunc(recent, func(x AuditEntry) bool { return x.Nonce == e.Nonce }) {
			continue
		}
		log.Seq++
		e.Seq = log.Seq
		*part = append((*part)[max(0, len(*part)-kept+1):], e)
	}
	return nil, nil
}

// Audit returns the newest entries for which match is true, at most limit of them, oldest first.
func (m *Machine) Audit(limit int, match func(*AuditEntry) bool) []AuditEntry {
	var out []AuditEntry
	a, b := m.s.Audit.Users, m.s.Audit.Others
	for len(out) < limit && len(a)+len(b) > 0 {
		if len(a) == 0 || len(b) > 0 && b[len(b)-1].Seq > a[len(a)-1].Seq {
			a, b = b, a
		}
		if e := a[len(a)-1]; match(&e) {
			out = append(out, e)
		}
		a = a[:len(a)-1]
	}
	slices.Reverse(out)
	return out
}
