//! Tests of the server fixtures and the fault-injecting proxy.

mod cluster;
mod etcd;
mod etcd_cluster;
mod kubernetes;
mod mariadb;
mod postgres;
mod process;
mod proxy;
mod redis;
mod sentinels;
mod zookeeper;
mod zookeeper_ensemble;
