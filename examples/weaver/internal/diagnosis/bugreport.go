package diagnosis

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"strconv"
	"sync"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/bugreport"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh/gossip"
)

const methodReport = "diagnosis/report"

// reportRequest asks for the files of a host.
type reportRequest struct {
	Key []byte `json:"key,omitempty"` // replaces addresses; nil: they stay
}

// files returns the files about this host and its daemon.
func (s *Service) files(ctx context.Context, r reportRequest) bugreport.Files {
	s.events.Look()
	list, _ := s.events.After(0)
	files := bugreport.Host(ctx, r.Key)
	report := s.cfg.Report(api.Query{Sections: snapshot.AllSections(), Attachments: true, Services: true, Names: true})
	maps.Copy(files, bugreport.Daemon(bugreport.Contents{Report: report, Events: list, Log: s.cfg.History.Lines()}, r.Key))
	return files
}

// collect returns the files of this host, or of all hosts.
func (s *Service) collect(ctx context.Context, all bool, r reportRequest) map[string]bugreport.Files {
	self := s.cfg.Bus.Self()
	id := func(m gossip.Member, number int) string { // nicknames need not be unique
		if r.Key != nil {
			return strconv.Itoa(number) // peer names are often MAC addresses
		}
		return m.Name.String()
	}
	hosts := map[string]bugreport.Files{cmp.Or(self.Nickname, id(self, 1)): s.files(ctx, r)}
	if !all {
		return hosts
	}
	var mu sync.Mutex
	var calls sync.WaitGroup
	slots := make(chan struct{}, 8) // answers are large
	for i, m := range s.cfg.Bus.Members() {
		if m.Name == self.Name {
			continue
		}
		calls.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			files := s.ask(ctx, m, r)
			mu.Lock()
			defer mu.Unlock()
			hosts[cmp.Or(m.Nickname, "peer")+" "+id(m, i+1)] = files
		})
	}
	calls.Wait()
	return hosts
}

func (s *Service) ask(ctx context.Context, m gossip.Member, r reportRequest) (files bugreport.Files) {
	var packed []byte
	err := s.rpc.Call(ctx, m.Name, methodReport, r, &packed)
	if err == nil {
		files, err = unpack(packed)
	}
	if err != nil {
		return bugreport.Files{"missing.txt": []byte(daemonrpc.Silence(err) + "\n")}
	}
	return files
}

// pack compresses files for a message.
func pack(files bugreport.Files) ([]byte, error) {
	var b bytes.Buffer
	zip := gzip.NewWriter(&b)
	err := errors.Join(json.NewEncoder(zip).Encode(files), zip.Close())
	return b.Bytes(), err
}

// maxUnpacked bounds the files of another host, in bytes.
const maxUnpacked = 64 << 20

func unpack(packed []byte) (files bugreport.Files, err error) {
	zip, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	err = json.NewDecoder(io.LimitReader(zip, maxUnpacked)).Decode(&files)
	return files, err
}

// maxArchives limits concurrent requests for an archive, each of which can hold the files of all hosts.
const maxArchives = 4

// serveReport sends an archive of this host, or of all hosts, with or without its addresses.
func (s *Service) serveReport(w http.ResponseWriter, r *http.Request) {
	defer s.archives.Add(-1)
	if s.archives.Add(1) > maxArchives {
		http.Error(w, "too many archives are being collected; try again later", http.StatusServiceUnavailable)
		return
	}
	var request reportRequest
	if r.FormValue("anonymize") != "" {
		request.Key = []byte(rand.Text())
	}
	w.Header().Set("Content-Type", "application/gzip")
	_ = bugreport.Write(w, s.collect(r.Context(), r.FormValue("all") != "", request)) // an error means that the client has closed the connection
}
