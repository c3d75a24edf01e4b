// Package scratch is the client side of the scratch volumes of "cluster check" and "volume drill". It creates
// and deletes them, opens them through iSCSI, and has the writer that verifies its writes.
package scratch

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

const (
	// requestTimeout limits one attempt of a renewal or a deletion.
	requestTimeout = api.ScratchLifetime / 6
	// deleteTimeout limits all attempts of a deletion. It outlasts the election of a leader.
	deleteTimeout = 20 * time.Second
)

// Volume is a scratch volume that this process has created.
type Volume struct {
	api.Scratch
	client       *api.Client
	stopRenewing func()
}

// Create creates a scratch volume, with a random UUID unless q has one. It renews the volume of a check in
// the background until Delete is called, even after ctx has ended.
func Create(ctx context.Context, c *api.Client, q api.ScratchCreate) (*Volume, error) {
	q.UUID = cmp.Or(q.UUID, uuid.NewString())
	s, err := api.Call(ctx, c, api.RouteCreateScratch, q)
	if err != nil {
		if code := api.AsError(err).Code; code != api.CodeDenied && code != api.CodeExists {
			_ = deleteOnce(context.WithoutCancel(ctx), c, q.UUID) // the volume may exist nevertheless
		}
		return nil, err
	}
	v := &Volume{Scratch: s, client: c, stopRenewing: func() {}}
	if s.Purpose == api.ScratchCheck {
		renewing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		var renewer sync.WaitGroup
		renewer.Go(func() { v.renew(renewing) })
		v.stopRenewing = func() { cancel(); renewer.Wait() }
	}
	return v, nil
}

func (v *Volume) renew(ctx context.Context) {
	for (env.Real{}).Sleep(ctx, requestTimeout) == nil {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		_, _ = api.Call(attempt, v.client, api.RouteRenewScratch, api.ByID{ID: v.UUID}) // the next attempt is early enough
		cancel()
	}
}

// Delete stops the renewals, and then acts like the function Delete.
func (v *Volume) Delete(ctx context.Context) error {
	v.stopRenewing()
	return Delete(ctx, v.client, v.UUID)
}

// Delete erases the scratch volume with the given UUID and deletes its target. It has its own time limit, so
// it works after ctx has ended. It returns nil if the volume is already gone.
func Delete(ctx context.Context, c *api.Client, id string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deleteTimeout)
	defer cancel()
	for {
		err := deleteOnce(ctx, c, id)
		if err == nil {
			return nil
		}
		switch api.AsError(err).Code {
		case api.CodeNoQuorum, api.CodeTimeout, api.CodeUnreachable:
			if (env.Real{}).Sleep(ctx, 250*time.Millisecond) == nil {
				continue
			}
		}
		return err
	}
}

func deleteOnce(ctx context.Context, c *api.Client, id string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := api.Call(ctx, c, api.RouteDeleteScratch, api.ByID{ID: id}); err != nil && api.AsError(err).Code != api.CodeNotFound {
		return err
	}
	return nil
}
