//! Builds the image, and runs pods and Compose with podman.
//!
//! Each test runs itself again in new PID, mount and network namespaces, and podman keeps all its
//! files in memory there. So however a test ends, the kernel removes its containers, networks and
//! images.

mod applications;
mod compose;
mod dockerfile;
mod images;
mod network;
mod pod;
mod pod_replacement;
mod podman;
