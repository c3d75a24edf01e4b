package controller

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Labels of the volumes and snapshots that the driver creates.
const (
	labelNamespace = "k8s/namespace"
	labelClaim     = "k8s/claim"
	labelSnapshot  = "k8s/snapshot"
)

// keyMaxNodes is both a parameter and a key of the volume context.
const keyMaxNodes = "maxNodes"

// Kubernetes does not allow changes to the parameters of a class.
const (
	fixClass      = "correct the StorageClass with kubectl replace --force"
	fixAttributes = "give the claim a new VolumeAttributesClass"
)

// class holds the parameters of a StorageClass, with their defaults.
type class struct {
	replicas, minReplicas int
	blockSize, maxNodes   int // 0 if it is not set
	integrity, encrypted  bool
	limits                api.VolumeLimits
	labels                api.Labels
}

// eachParameter calls set for each parameter, and names the first parameter that set refuses.
func eachParameter(next string, parameters map[string]string, set func(key, value string) error) error {
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		if err := set(key, parameters[key]); err != nil {
			return plugin.Invalid("invalid parameter %.64q with the value %.64q: %v; next: %s", key,
				parameters[key], err, next)
		}
	}
	return nil
}

func parseClass(parameters map[string]string) (*class, error) {
	c := &class{replicas: 3, labels: api.Labels{}}
	if err := eachParameter(fixClass, parameters, c.set); err != nil {
		return nil, err
	}
	if c.minReplicas = cmp.Or(c.minReplicas, min(2, c.replicas)); c.minReplicas > c.replicas {
		return nil, plugin.Invalid("minReplicas %d exceeds replicas %d; next: %s", c.minReplicas, c.replicas, fixClass)
	}
	return c, nil
}

func (c *class) set(key, value string) (err error) {
	switch key {
	case "replicas":
		c.replicas, err = parseNumber(value, 1, 3)
	case "minReplicas":
		c.minReplicas, err = parseNumber(value, 1, 3)
	case keyMaxNodes:
		c.maxNodes, err = parseNumber(value, 1, storage.MaxDiskHosts)
	case "blockSize":
		if value != "512" && value != "4096" {
			return errors.New("must be 512 or 4096")
		}
		c.blockSize, err = strconv.Atoi(value)
	case "integrity":
		c.integrity, err = parseBool(value)
	case "encrypted":
		c.encrypted, err = parseBool(value)
	case "iops", "bandwidth", "burst":
		err = setLimit(&c.limits, key, value)
	case "csi.storage.k8s.io/pvc/name":
		c.labels[labelClaim] = value
	case "csi.storage.k8s.io/pvc/namespace":
		c.labels[labelNamespace] = value
	case "csi.storage.k8s.io/pv/name", "csi.storage.k8s.io/fstype": // these also arrive in other fields
	default:
		err = errors.New("the parameters are replicas, minReplicas, blockSize, integrity, encrypted, maxNodes, iops, " +
			"bandwidth, burst and csi.storage.k8s.io/fstype")
	}
	return err
}

func parseNumber(value string, least, most int) (int, error) {
	n, err := strconv.Atoi(value)
	if err != nil || n < least || n > most {
		return 0, fmt.Errorf("must be an integer from %d to %d", least, most)
	}
	return n, nil
}

func parseBool(value string) (bool, error) {
	if value != "true" && value != "false" {
		return false, errors.New("must be true or false")
	}
	return value == "true", nil
}

func setLimit(l *api.VolumeLimits, key, value string) (err error) {
	switch key {
	case "iops":
		var n int
		n, err = parseNumber(value, 0, math.MaxInt32)
		l.IOPS = int64(n)
	case "bandwidth":
		l.Bytes, err = size.Parse(value)
	case "burst":
		l.Burst, err = time.ParseDuration(value)
	default:
		err = errors.New("only iops, bandwidth and burst can be changed")
	}
	return err
}

// withAttributes returns l with the parameters of a VolumeAttributesClass applied, if the cluster
// would accept the result.
func withAttributes(l api.VolumeLimits, parameters map[string]string) (api.VolumeLimits, error) {
	limited := l.IOPS != 0 || l.Bytes != 0
	set := func(key, value string) error { return setLimit(&l, key, value) }
	if err := eachParameter(fixAttributes, parameters, set); err != nil {
		return l, err
	}
	if limited && l.IOPS == 0 && l.Bytes == 0 && parameters["burst"] == "" { // the burst goes with the last limit
		l.Burst = 0
	}
	if err := (&storage.VolumeLimit{Limits: storage.Limits(l)}).Validate(); err != nil {
		return l, plugin.Invalid("%v; next: %s, or %s", err, fixAttributes, fixClass)
	}
	return l, nil
}
