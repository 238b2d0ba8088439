//go:build !linux

package main

import (
	"context"
	"errors"
	"io"
)

var errLinux = errors.New("this measurement needs Linux")

func runChild(context.Context, string, string, string) error     { return errLinux }
func runBreadth(context.Context, []string, io.Writer) error      { return errLinux }
func runDense(context.Context, []string, io.Writer) error        { return errLinux }
func runDNS(context.Context, []string, io.Writer) error          { return errLinux }
func runFailover(context.Context, []string, io.Writer) error     { return errLinux }
func runFastDP(context.Context, []string, io.Writer) error       { return errLinux }
func runFlows(context.Context, []string, io.Writer) error        { return errLinux }
func runServices(context.Context, []string, io.Writer) error     { return errLinux }
func runNetworks(context.Context, []string, io.Writer) error     { return errLinux }
func runInstructions(context.Context, []string, io.Writer) error { return errLinux }
func runKernel(context.Context, []string, io.Writer) error       { return errLinux }
func runMemberlist(context.Context, []string, io.Writer) error   { return errLinux }
func runODP(context.Context, []string, io.Writer) error          { return errLinux }
func runPolicy(context.Context, []string, io.Writer) error       { return errLinux }
func runRelease(context.Context, []string, io.Writer) error      { return errLinux }
func runRules(context.Context, []string, io.Writer) error        { return errLinux }
func runScale(context.Context, []string, io.Writer) error        { return errLinux }
func runSleeve(context.Context, []string, io.Writer) error       { return errLinux }
func runStreams(context.Context, []string, io.Writer) error      { return errLinux }
func runStation(context.Context, []string, io.Writer) error      { return errLinux }
func runUplink(context.Context, []string, io.Writer) error       { return errLinux }
