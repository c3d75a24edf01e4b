package storage

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/target"
)

// applyParams sets the target's limits from the administrator's parameters (api.TargetParams). It
// does not repeat the validation done by package api. A non-numeric value is still an error,
// because a limit must not be dropped silently.
func applyParams(t *target.Target, params map[string]string) error {
	if len(params) == 0 {
		return nil
	}
	t.Redirect, t.RedirectForever = api.RedirectOf(params)
	w := target.DefaultWant()
	nums := map[string]*int{
		"MaxRecvDataSegmentLength": &w.MaxRecv, "MaxOutstandingR2T": &w.MaxOutstandingR2T,
		"FirstBurstLength": &w.FirstBurstLength, "MaxBurstLength": &w.MaxBurstLength,
		"DefaultTime2Wait": &w.DefaultTime2Wait, "MaxConnections": &w.MaxConnections,
		"ErrorRecoveryLevel": &w.ErrorRecoveryLevel, "MaxXmitDataSegmentLength": &t.MaxSend, "MaxQueueCmd": &t.QueueDepth,
	}
	var interval, count int // parsed, but otherwise unused
	nums["nop_interval"], nums["nop_count"] = &interval, &count
	for name, v := range params {
		if p, ok := nums[name]; ok {
			n, err := strconv.Atoi(v)
			if err != nil {
				return fmt.Errorf("invalid parameter %s=%s: must be a number", name, v)
			}
			*p = n
			continue
		}
		switch name {
		case "HeaderDigest":
			w.HeaderDigests = strings.Split(v, ",")
		case "DataDigest":
			w.DataDigests = strings.Split(v, ",")
		case "InitialR2T":
			w.InitialR2T = v == "Yes"
		case "ImmediateData":
			w.ImmediateData = v == "Yes"
		}
	}
	// A limit above what the target supports is satisfied by negotiating the smaller value.
	w.ErrorRecoveryLevel = min(w.ErrorRecoveryLevel, target.MaxRecoveryLevel)
	w.FirstBurstLength = min(w.FirstBurstLength, w.MaxBurstLength)
	t.Want = w
	// nop_interval and nop_count are tgtd's ping settings. A write that is stuck on one path must
	// be aborted before its initiator retries it on another path, or it could land after newer
	// writes (SAFETY §4). The target therefore never pings less often than that requires, whatever
	// the settings are (api.TargetParamNote).
	if params["nop_interval"] != "" || params["nop_count"] != "" {
		t.NopInterval, t.NopTimeout = api.NopInterval, api.NopInterval
	}
	return nil
}
