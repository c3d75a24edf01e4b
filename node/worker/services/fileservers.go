package services

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// publishInterval is how often the worker looks for changes of shares.
const publishInterval = 250 * time.Millisecond

// fileServers implements resource.FileServers.
type fileServers struct {
	exe   string // the clusterd binary
	log   *zap.Logger
	w     *worker
	srv   *ipc.Server
	disks *disks

	recording sync.Mutex // keeps the reports of a file server in order

	mu      sync.Mutex // serializes the writes of configurations, and guards servers
	servers map[nashost.Instance]fileServer
}

// fileServer is the worker's state of one file server. An adopted server starts with the zero value.
type fileServer struct {
	released   bool               // the instance is being removed, or has been removed
	interrupt  context.CancelFunc // ends the mounting of snapshots; may be nil
	versionErr error              // the result of the last mounting of snapshots
}

func (f *fileServers) update(in nashost.Instance, change func(*fileServer)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.servers[in]
	change(&s)
	f.servers[in] = s
}

// Configure implements resource.FileServers.
func (f *fileServers) Configure(name, dir string) ([]string, error) {
	in := nashost.Instance(dir)
	f.update(in, func(s *fileServer) { *s = fileServer{} })
	return []string{f.exe, "worker", "nas", dir}, errors.Join(f.passLastServer(in), f.publish(name, in))
}

// Degraded implements resource.FileServers.
func (f *fileServers) Degraded(dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.servers[nashost.Instance(dir)].versionErr
}

// Release implements resource.FileServers. It waits for the detach, because a node that shuts down
// with an attached disk cannot report a clean stop, and is fenced.
func (f *fileServers) Release(ctx context.Context, dir string) error {
	in := nashost.Instance(dir)
	f.update(in, func(s *fileServer) {
		s.released = true
		if s.interrupt != nil {
			s.interrupt()
		}
	})
	f.recordServer(ctx, in)
	ctx, cancel := context.WithTimeout(ctx, versionDetachTime)
	defer cancel()
	mounted, err := in.MountedSnapshots()
	for _, volume := range mounted {
		err = errors.Join(err, in.UnmountSnapshot(ctx, volume))
	}
	_ = f.detachVersions(ctx, mounted) // followVersions retries, and logs a failure
	return err
}

// latest returns the last state that the control process has sent.
func (w *worker) latest() ipc.State {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.state
}

// publish writes the current configuration of a service for its file server.
func (f *fileServers) publish(name string, in nashost.Instance) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.servers[in].released {
		return nil
	}
	state := f.w.latest()
	var s service.State
	if err := json.Unmarshal(state.Services, &s); err != nil {
		return fmt.Errorf("read the shares: %w", err)
	}
	var previous nasconf.Config
	_ = in.Read(nashost.ConfigFile, &previous) // a server that is starting has none
	c, undecryptable := configOf(s.Sharing, name, state.SealingKey, &previous)
	if c.Generation = state.ShareGenerations[name]; c.Generation == "" {
		return fmt.Errorf("the volume of service %s is unknown", name)
	}
	mounted, err := in.MountedSnapshots()
	if err != nil {
		return err
	}
	c.Snapshots = slices.DeleteFunc(s.Sharing.Snapshots[name], func(x nasconf.Snapshot) bool {
		return !slices.Contains(mounted, x.Volume)
	})
	return errors.Join(in.Write(nashost.ConfigFile, c), in.Write(nashost.UndecryptableFile, undecryptable))
}

// configOf returns the shares of one service, and all users with their passwords decrypted. It also
// returns the users whose passwords it cannot decrypt, who get no password. If the node merely lacks
// the key, as it may during a key rotation, they keep the passwords of the previous configuration.
func configOf(s service.Sharing, name string, key seal.Key, previous *nasconf.Config) (c nasconf.Config, undecryptable []string) {
	c = nasconf.Config{Catalog: s.Catalog, LastID: s.LastID, Hashes: map[string]string{}}
	c.Shares = s.SharesOf(name)
	for user, sealed := range s.Passwords {
		hash, err := key.Open(service.PasswordOwner(user), sealed.Data)
		if err == nil {
			c.Hashes[user] = string(hash)
			continue
		}
		undecryptable = append(undecryptable, user)
		if old := previous.Hashes[user]; old != "" && sealed.Key != key.ID() && previous.Users[user].UID == s.Users[user].UID {
			c.Hashes[user] = old
		}
	}
	slices.Sort(undecryptable)
	return c, undecryptable
}

// runningServers returns the instances of the NAS services that run on this node, by service.
func runningServers(state *ipc.State) (map[string]nashost.Instance, *service.State) {
	var s service.State
	_ = json.Unmarshal(state.Services, &s) // the runner reports a state that cannot be decoded
	out := map[string]nashost.Instance{}
	for name, x := range s.Services {
		if x.Owner == nil || x.Owner.Node != state.Node {
			continue
		}
		if n, ok := resource.NASOf(x.InUse()); ok && nashost.At(n.Address.Addr()).Exists() {
			out[name] = nashost.At(n.Address.Addr())
		}
	}
	return out, &s
}

// follow passes each change on to the file servers, until ctx is done.
func (f *fileServers) follow(ctx context.Context) {
	var published, key []byte
	var generations map[string]string
	for pause := publishInterval; f.w.clock.Sleep(ctx, pause) == nil; {
		state := f.w.latest()
		if bytes.Equal(state.Services, published) && bytes.Equal(state.SealingKey, key) &&
			maps.Equal(state.ShareGenerations, generations) {
			continue
		}
		published, key, generations, pause = state.Services, state.SealingKey, state.ShareGenerations, publishInterval
		servers, _ := runningServers(&state)
		for name, in := range servers {
			if err := f.publish(name, in); err != nil {
				f.log.Warn("cannot update the shares of a service", zap.String("service", name), zap.Error(err))
				published, pause = nil, backTime
			}
		}
	}
}
