package identity

import "sync"

// Keeper holds the identity of an open member in memory. Lease renewals read the identity, so reads
// never wait for the disk.
type Keeper struct {
	dataDir string
	writing sync.Mutex // serializes changes

	mu sync.Mutex
	id Identity
}

// Keep returns a Keeper for an identity that was just loaded or saved.
func Keep(id Identity, dataDir string) *Keeper { return &Keeper{dataDir: dataDir, id: id} }

// Get returns the identity as it was last saved.
func (k *Keeper) Get() Identity {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.id
}

// Amend applies change to the identity and saves the result before publishing it, because a node
// must never use an identity that it could lose in a crash. Readers see the old identity in the
// meantime. Nothing changes if change returns false.
func (k *Keeper) Amend(change func(*Identity) bool) error {
	k.writing.Lock()
	defer k.writing.Unlock()
	next := k.Get()
	if !change(&next) {
		return nil
	}
	if err := next.Save(k.dataDir); err != nil {
		return err
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.id = next
	return nil
}

// Admitted records the incarnation of an admission, if it is newer than the stored one.
func (k *Keeper) Admitted(incarnation uint64) error {
	return k.Amend(func(id *Identity) bool {
		newer := incarnation > id.Incarnation
		id.Incarnation = max(id.Incarnation, incarnation)
		return newer
	})
}
