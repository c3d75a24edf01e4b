package repo

import (
	"errors"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

var (
	errChecksum  = errors.New("the checksum does not match")
	errMalformed = errors.New("the content is malformed")
)

// Damage is the error for an object that is missing, truncated or changed.
type Damage struct {
	Backup  string `json:"backup"` // the damaged backup, which its dependents may need too
	Object  string `json:"object"`
	Problem string `json:"problem"`
}

// Error names the backup, the object and the problem.
func (d *Damage) Error() string {
	return fmt.Sprintf("backup %s is damaged: %s: %s", d.Backup, d.Object, d.Problem)
}

func isCorrupt(err error) bool {
	return errors.Is(err, errChecksum) || errors.Is(err, errMalformed) || errors.Is(err, objectstore.ErrTooLarge)
}

// readError returns a *Damage if the object is at fault, and another error if the store is.
func readError(backup, object string, err error) error {
	if isCorrupt(err) || errors.Is(err, objectstore.ErrNotFound) {
		return &Damage{Backup: backup, Object: object, Problem: err.Error()}
	}
	return fmt.Errorf("read %s: %w", object, err)
}
