package images

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
)

// The audit log records the request that begins an export, but not the reads. The ID therefore has a
// signature, which shows every node that the caller has made that request (SAFETY §9.25).

// signatureSeparator precedes the signature in the ID that a client gets.
const signatureSeparator = "_"

// publish returns the ID with which who continues an export that it has just begun.
func (m *images) publish(id exportID, who api.Principal) string {
	m.admitted.add(id, who)
	return id.String() + signatureSeparator + sign(m.keys()[0], id, who)
}

// keys returns the keys that all nodes share. The first one signs.
func (m *images) keys() [][]byte {
	identity := m.Identity.Get()
	return identity.Ring()
}

// exportOf returns the export with the given ID if who has begun it.
func (m *images) exportOf(who api.Principal, text string) (exportID, error) {
	id, signature, err := parseExportID(text)
	if err != nil {
		return id, err
	}
	if !m.admitted.has(id, who) && !verify(m.keys(), id, signature, who) {
		return id, api.Errorf(api.CodeNotFound, "begin the export again",
			"export %.150q not found: %v has not begun it, or the keys have changed since", text, who)
	}
	m.admitted.add(id, who)
	return id, nil
}

// macLength is the number of characters in each half of a signature.
const macLength = 24

func mac(key []byte, id exportID, caller string) string {
	h := hmac.New(sha256.New, key)
	fmt.Fprintf(h, "export\x00%v\x00%s", id, caller)
	return fmt.Sprintf("%x", h.Sum(nil))[:macLength]
}

// callerName identifies a principal at all nodes.
func callerName(who api.Principal) string {
	if who.Kind == api.KindRoot {
		return string(api.KindRoot)
	}
	return who.String()
}

// sign returns the signature of an export that who has begun. Only its second half depends on who.
func sign(key []byte, id exportID, who api.Principal) string {
	return mac(key, id, "") + mac(key, id, callerName(who))
}

// verify reports whether one of the keys has signed the export for who. Root may use the export of any
// caller, because a node without storage relays the reads of its clients as root.
func verify(keys [][]byte, id exportID, signature string, who api.Principal) bool {
	compared := 2 * macLength
	if who.Kind == api.KindRoot {
		compared = macLength
	}
	return len(signature) == 2*macLength && slices.ContainsFunc(keys, func(key []byte) bool {
		return hmac.Equal([]byte(signature[:compared]), []byte(sign(key, id, who)[:compared]))
	})
}

// admissions holds the exports that this node has admitted callers to. Such an export continues after a
// key rotation. The zero value is empty.
type admissions struct {
	mu sync.Mutex
	// When recent is full, it replaces older. That forgets only the exports that are not in use.
	recent, older map[admission]bool
}

type admission struct {
	id     exportID
	caller string
}

// has reports whether who was admitted to the export.
func (a *admissions) has(id exportID, who api.Principal) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	key := admission{id, callerName(who)}
	return a.recent[key] || a.older[key]
}

// add admits who to the export.
func (a *admissions) add(id exportID, who api.Principal) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.recent == nil || len(a.recent) >= 2*maxExports {
		a.recent, a.older = map[admission]bool{}, a.recent
	}
	a.recent[admission{id, callerName(who)}] = true
}
