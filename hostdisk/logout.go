package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// PendingLogouts returns the detached volumes whose logout has failed. Follow retries the logout.
func (h *Host) PendingLogouts() (pending []string, err error) {
	volumes, err := volumesIn(runDir)
	for _, volume := range volumes {
		var was runtimeRecord
		if err := readRecord(runDir, volume, &was); err != nil {
			return nil, err
		}
		if was.WWID == "" && was.Target != "" {
			pending = append(pending, volume)
		}
	}
	return pending, err
}

// LogoutAll prepares this host for a shutdown. It unmounts the disks that an operator has attached,
// removes their devices and closes their sessions. The host keeps the volumes and attaches them
// again at boot. A disk that is in use stays attached and is named in the error.
func (h *Host) LogoutAll(ctx context.Context) error {
	volumes, err := volumesIn(runDir)
	if err != nil {
		return err
	}
	errs := make([]error, len(volumes))
	var wg sync.WaitGroup
	for i, volume := range volumes {
		wg.Go(func() {
			if err := withDisk(ctx, volume, h.logoutDisk); err != nil {
				errs[i] = fmt.Errorf("log out of disk %s: %w", volume, err)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (h *Host) logoutDisk(ctx context.Context, w *Wish, was *runtimeRecord) error {
	if was.Target == "" || was.WWID != "" && !was.Manual && w.Volume == "" { // a service detaches its own disk
		return nil
	}
	if err := h.unmount(ctx, w, was, false); err != nil {
		return err
	}
	if err := h.dropMap(ctx, was.WWID, false); err != nil {
		return err
	}
	return h.disconnect(ctx, was)
}

// disconnect logs out of a disk whose map has been removed, and removes the map again. Unless
// find_multipaths is strict, multipathd may have recreated the map before the logout.
func (h *Host) disconnect(ctx context.Context, was *runtimeRecord) error {
	err := h.logout(ctx, was.Target)
	return errors.Join(err, h.dropMap(ctx, was.mapWWID(), true))
}
