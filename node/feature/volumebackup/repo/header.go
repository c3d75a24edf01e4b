package repo

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// HeaderCheck is the result of RepairHeader.
type HeaderCheck struct {
	// Repaired names the copy of the header that was rewritten.
	Repaired string `json:"repaired,omitempty"`
	// Problem describes the damage that remains.
	Problem string `json:"problem,omitempty"`
}

// RepairHeader rewrites a missing, corrupt or unreadable copy of the header from the other copy. It returns
// nil if the store fails, because it then knows nothing about the copies.
func (r *Repository) RepairHeader(ctx context.Context) *HeaderCheck {
	plain := &Repository{store: r.store}
	var intact []byte
	var damaged string
	var cause error
	for _, name := range headerNames {
		switch payload, err := plain.get(ctx, name, headerName, maxDocument); {
		case isCorrupt(err), errors.Is(err, objectstore.ErrNotFound), errors.Is(err, syscall.EIO):
			damaged, cause = name, err
		case err != nil:
			return nil
		default:
			intact = payload
		}
	}
	if intact == nil { // Open reports this
		return nil
	}
	if damaged == "" {
		return &HeaderCheck{}
	}
	object, err := plain.wrap(headerName, intact)
	if err == nil {
		err = r.store.Put(ctx, damaged, object)
	}
	if err != nil {
		return &HeaderCheck{Problem: fmt.Sprintf("%s: %v, and the repair failed: %.300s", damaged, cause, err.Error())}
	}
	return &HeaderCheck{Repaired: damaged}
}
