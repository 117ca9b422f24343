package ticketingtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"time"
)

const installHint = "Install the server with `uv tool install PATH` or `pipx install PATH`, where PATH is a checkout " +
	"or the ticketing_server wheel (Linux or macOS), or set " + variable + " to the client.toml of a running node. " +
	"See docs/guides/testing.md."

// A process is `ticketing dev`, which answers each line of JSON with one. It cleans up when its input closes.
type process struct {
	command *exec.Cmd
	input   io.WriteCloser
	replies *json.Decoder
	stderr  bytes.Buffer
}

type request map[string]any

type reply struct {
	Config string
	Error  *struct{ Message string }
}

func startProcess() (p *process, config string, err error) {
	p = &process{command: exec.Command("ticketing", "dev", "--nodes", "1", "--json", "--control-stdin")}
	if err := p.start(); errors.Is(err, exec.ErrNotFound) {
		return nil, "", fmt.Errorf("cannot start a test node: the `ticketing` command is not on PATH. %s", installHint)
	} else if err != nil {
		return nil, "", fmt.Errorf("cannot start a test node: %w. %s", err, installHint)
	}
	first, err := p.read()
	if err != nil {
		return nil, "", fmt.Errorf("cannot start a test node: %w\n%s", errors.Join(err, p.end()), installHint)
	}
	return p, first.Config, nil
}

func (p *process) start() error {
	// The node inherits standard error, and must not keep Wait from returning if the command is killed.
	p.command.Stderr, p.command.WaitDelay = &p.stderr, 5*time.Second
	output, err := p.command.StdoutPipe()
	if err != nil {
		return err
	}
	p.replies = json.NewDecoder(output)
	if p.input, err = p.command.StdinPipe(); err != nil {
		return err
	}
	return p.command.Start()
}

// killAfter ends the command unless cancel is called in time. A watcher of the command then removes the node.
func (p *process) killAfter(limit time.Duration) (cancel func() bool) {
	return time.AfterFunc(limit, func() { p.command.Process.Kill() }).Stop
}

func (p *process) read() (r reply, err error) {
	inTime := p.killAfter(patience)
	err = p.replies.Decode(&r)
	switch {
	case !inTime():
		return r, fmt.Errorf("`ticketing dev` did not answer within %v", patience)
	case err != nil:
		return r, fmt.Errorf("`ticketing dev` did not answer: %w", err)
	case r.Error != nil:
		return r, errors.New(r.Error.Message)
	}
	return r, nil
}

func (p *process) send(request request) error {
	if err := json.NewEncoder(p.input).Encode(request); err != nil {
		return err
	}
	_, err := p.read()
	return err
}

func (p *process) end() error {
	p.input.Close()
	defer p.killAfter(10 * time.Second)()
	if err := p.command.Wait(); err != nil {
		return fmt.Errorf("`ticketing dev`: %w: %s", err, bytes.TrimSpace(p.stderr.Bytes()))
	}
	return nil
}
