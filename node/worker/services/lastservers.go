package services

import (
	"context"
	"errors"
	"os"
	"reflect"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

const (
	// recordInterval is how often the worker compares the reports of file servers with the cluster state.
	recordInterval = time.Second
	// recordTime limits a request. A stop continues without it, and the server's clients are then unknown.
	recordTime = 3 * time.Second
)

// passLastServer tells a file server that is about to start what the cluster has recorded about its address.
func (f *fileServers) passLastServer(in nashost.Instance) error {
	return in.Write(nashost.LastServerFile, f.w.latest().LastServers[in.Name()])
}

// recordServers keeps the cluster's records of this node's file servers up to date, until ctx is done.
func (f *fileServers) recordServers(ctx context.Context) {
	for pause := recordInterval; f.w.clock.Sleep(ctx, pause) == nil; {
		state := f.w.latest()
		servers, _ := runningServers(&state)
		pause = recordInterval
		for _, in := range servers {
			if !f.recordServer(ctx, in) {
				pause = versionRetry
			}
		}
	}
}

// recordServer commits the report of a file server if the cluster has another one. It reports success.
func (f *fileServers) recordServer(ctx context.Context, in nashost.Instance) bool {
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	f.recording.Lock()
	defer f.recording.Unlock()
	state, body := f.w.latest(), ipc.LastServerBody{Address: in.Name()}
	err := in.Read(nashost.ThisServerFile, &body.Server)
	if _, known := state.LastServers[body.Address]; !known && errors.Is(err, os.ErrNotExist) {
		body.Server, err = describeOldServer(in)
	}
	if errors.Is(err, os.ErrNotExist) || reflect.DeepEqual(body.Server, state.LastServers[body.Address]) {
		return true
	}
	if err == nil {
		_, err = f.srv.Request(ctx, ipc.ShareLastServer, body)
	}
	if err != nil {
		f.log.Warn("cannot record the SMB clients of a file server", zap.String("address", body.Address), zap.Error(err))
	}
	return err == nil
}

// describeOldServer returns the record of a file server of release 0.3.0 that serves SMB, and whose clients
// are unknown. For any other server it returns os.ErrNotExist.
func describeOldServer(in nashost.Instance) (nashost.LastServer, error) {
	var status nashost.Status
	if in.Read(nashost.StatusFile, &status) != nil || status.Owners != nil || !slices.Contains(status.Ports, nashost.PortSMB) {
		return nashost.LastServer{}, os.ErrNotExist
	}
	var c nasconf.Config
	err := in.Read(nashost.ConfigFile, &c)
	return nashost.LastServer{Generation: c.Generation}, err
}
