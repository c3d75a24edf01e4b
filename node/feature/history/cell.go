package history

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"math"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// interval is the time between two measurements, in whole seconds. Only tests shorten it.
var interval = cmp.Or(testInterval(), 10*time.Second)

// testInterval returns the interval that a cluster test has set for this process, or 0.
func testInterval() time.Duration {
	d, _ := time.ParseDuration(mutation.Setting("BLOCKHOUSE_HISTORY_INTERVAL"))
	return d.Truncate(time.Second)
}

// tier is one resolution of the history. Step number n begins n times length after 1970.
type tier struct {
	name     api.HistoryRange
	length   time.Duration // of one step
	steps    int64         // number of steps that are kept
	firstRow int64         // in a file of the store
}

var tiers = [...]tier{
	{api.HistoryHour, interval, 360, 1},
	{api.HistoryDay, 5 * time.Minute, 288, 1 + 360},
	{api.HistoryMonth, time.Hour, 720, 1 + 360 + 288},
}

// stepOf returns the step of t that contains the given step of the finest tier.
func (t tier) stepOf(fine int64) int64 { return fine / int64(t.length/interval) }

// lastCompleteStep returns the newest step of the finest tier that has ended at now.
func lastCompleteStep(now time.Time) int64 { return now.Unix()/int64(interval/time.Second) - 1 }

// unknown marks a capacity that was not measured.
const unknown = -1

// space is the capacity of an object in bytes. api.Rates describes the fields.
type space struct{ Used, Size, Provisioned int64 }

var unknownSpace = space{unknown, unknown, unknown}

// or returns s with its unknown values taken from other.
func (s space) or(other space) space {
	pick := func(a, b int64) int64 {
		if a == unknown {
			return b
		}
		return a
	}
	return space{pick(s.Used, other.Used), pick(s.Size, other.Size), pick(s.Provisioned, other.Provisioned)}
}

// flow describes the reads or the writes of one step. The latencies are in nanoseconds, and 0 if
// there were no commands.
type flow struct{ IOPS, Bytes, P50, P99 float32 }

// cell is one step of one series. Its fields, in this order, are the format on disk.
type cell struct {
	// Samples is the number of 10-second measurements in Read and Write. If it is 0, the I/O of the
	// step is unknown.
	Samples     uint32
	Read, Write flow
	Space       space
}

var emptyCell = cell{Space: unknownSpace}

// cellSize is the size of an encoded cell with its checksum.
const cellSize = 64

// checksum covers the series and the step although the cell does not contain them. A cell from an
// earlier turn of the ring, or from the previous owner of a column, is therefore invalid.
func checksum(id seriesID, step int64, fields []byte) uint32 {
	sum := crc32.ChecksumIEEE(binary.LittleEndian.AppendUint64(id[:], uint64(step)))
	return crc32.Update(sum, crc32.IEEETable, fields)
}

// encode writes c to the first cellSize bytes of b.
func (c cell) encode(b []byte, id seriesID, step int64) {
	le := binary.LittleEndian
	b = le.AppendUint32(b[:0], c.Samples)
	for _, f := range [...]flow{c.Read, c.Write} {
		for _, v := range [...]float32{f.IOPS, f.Bytes, f.P50, f.P99} {
			b = le.AppendUint32(b, math.Float32bits(v))
		}
	}
	for _, v := range [...]int64{c.Space.Used, c.Space.Size, c.Space.Provisioned} {
		b = le.AppendUint64(b, uint64(v))
	}
	le.PutUint32(b[len(b):cellSize], checksum(id, step, b))
}

// decodeCell returns the cell in the first cellSize bytes of b, or emptyCell if those bytes are not
// a valid cell of this series and step.
func decodeCell(b []byte, id seriesID, step int64) cell {
	le := binary.LittleEndian
	if le.Uint32(b[cellSize-4:]) != checksum(id, step, b[:cellSize-4]) {
		return emptyCell
	}
	float := func(at int) float32 { return math.Float32frombits(le.Uint32(b[at:])) }
	size := func(at int) int64 { return int64(le.Uint64(b[at:])) }
	return cell{Samples: le.Uint32(b),
		Read:  flow{float(4), float(8), float(12), float(16)},
		Write: flow{float(20), float(24), float(28), float(32)},
		Space: space{size(36), size(44), size(52)}}
}

// followedBy returns the cell for a step of which c covers the first part and later covers the
// rest. That happens only when the control process restarts. The histograms of the first part are
// lost then, so the median is a weighted mean and the 99th percentile is the larger of the two.
func (c cell) followedBy(later cell) cell {
	out := cell{Samples: c.Samples + later.Samples, Space: later.Space.or(c.Space)}
	if out.Samples == 0 {
		return out
	}
	first, second := float32(c.Samples)/float32(out.Samples), float32(later.Samples)/float32(out.Samples)
	join := func(a, b flow) flow {
		f := flow{IOPS: a.IOPS*first + b.IOPS*second, Bytes: a.Bytes*first + b.Bytes*second, P99: max(a.P99, b.P99)}
		if f.IOPS > 0 {
			f.P50 = a.P50*(a.IOPS*first/f.IOPS) + b.P50*(b.IOPS*second/f.IOPS)
		}
		return f
	}
	out.Read, out.Write = join(c.Read, later.Read), join(c.Write, later.Write)
	return out
}

// better returns the more complete of two nodes' records of the same step.
func better(a, b cell) cell {
	if b.Samples > a.Samples {
		a, b = b, a
	}
	a.Space = a.Space.or(b.Space)
	return a
}

// rates converts c to its form in the API.
func (c cell) rates() api.Rates {
	size := func(v int64) *int64 {
		if v == unknown {
			return nil
		}
		return &v
	}
	r := api.Rates{Used: size(c.Space.Used), Size: size(c.Space.Size), Provisioned: size(c.Space.Provisioned)}
	if c.Samples == 0 {
		return r
	}
	// Four decimals keep a single command in an hour distinct from an idle hour.
	rate := func(v float32) *float64 { return new(math.Round(float64(v)*1e4) / 1e4) }
	nanoseconds := func(v float32) *int64 {
		if v == 0 {
			return nil
		}
		return new(int64(v))
	}
	r.ReadIOPS, r.ReadBytes, r.WriteIOPS, r.WriteBytes = rate(c.Read.IOPS), rate(c.Read.Bytes), rate(c.Write.IOPS),
		rate(c.Write.Bytes)
	r.ReadP50, r.ReadP99 = nanoseconds(c.Read.P50), nanoseconds(c.Read.P99)
	r.WriteP50, r.WriteP99 = nanoseconds(c.Write.P50), nanoseconds(c.Write.P99)
	return r
}

// seriesOf converts the cells of a whole tier, which end with the step last, to their form in the
// API.
func seriesOf(t tier, last int64, cells []cell) (s api.HistorySeries) {
	for i, c := range cells {
		r := c.rates()
		s.Time = append(s.Time, (last-t.steps+1+int64(i))*int64(t.length/time.Second))
		s.ReadIOPS, s.WriteIOPS = append(s.ReadIOPS, r.ReadIOPS), append(s.WriteIOPS, r.WriteIOPS)
		s.ReadBytes, s.WriteBytes = append(s.ReadBytes, r.ReadBytes), append(s.WriteBytes, r.WriteBytes)
		s.ReadP50, s.ReadP99 = append(s.ReadP50, r.ReadP50), append(s.ReadP99, r.ReadP99)
		s.WriteP50, s.WriteP99 = append(s.WriteP50, r.WriteP50), append(s.WriteP99, r.WriteP99)
		s.Used, s.Size, s.Provisioned = append(s.Used, r.Used), append(s.Size, r.Size), append(s.Provisioned, r.Provisioned)
	}
	return s
}
