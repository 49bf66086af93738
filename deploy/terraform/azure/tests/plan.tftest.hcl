# Plans with mocks in place of the providers, so nothing reaches Azure: `bash .ci/run terraform_files`.
mock_provider "azurerm" {
  mock_data "azurerm_key_vault" {
    defaults = { id = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/example/providers/Microsoft.KeyVault/vaults/example-vault" }
  }
}

mock_provider "kubernetes" {
  alias = "first"
}

mock_provider "kubernetes" {
  alias = "second"
}

mock_provider "helm" {
  alias = "first"
}

mock_provider "helm" {
  alias = "second"
}

variables {
  subscription_id = "00000000-0000-0000-0000-000000000000"
  host_name       = "api.example.com"
  first           = { location = "westeurope", region = "eu", network = "10.1.0.0/16", origin_name = "eu.origin.example.com" }
  second          = { location = "eastus2", region = "us", network = "10.2.0.0/16", origin_name = "us.origin.example.com" }
  key_vault       = { name = "example-vault", resource_group_name = "example" }
  certificate     = "gateways"
  image           = { repository = "example.azurecr.io/shoal", tag = "0.7.0" }
}

run "origins_and_alerts_are_enabled" {
  command = plan

  assert {
    condition     = [for origin in azurerm_cdn_frontdoor_origin.this : origin.enabled] == [true, true]
    error_message = "An origin is disabled."
  }
  assert {
    condition     = alltrue([for group in azurerm_monitor_alert_prometheus_rule_group.this : group.rule_group_enabled == true])
    error_message = "A group of alerts is disabled."
  }
  assert {
    condition     = length([for rule in flatten(values(azurerm_monitor_alert_prometheus_rule_group.this)[*].rule) : rule if rule.enabled == true]) == length(regexall("- alert: ", file("../../alerts.yml")))
    error_message = "An alert is disabled or missing."
  }
}

run "alerts_keep_to_the_limits_of_azure" {
  command = plan

  assert {
    condition     = alltrue([for group in azurerm_monitor_alert_prometheus_rule_group.this : length(group.rule) <= 20])
    error_message = "A group has more than 20 rules."
  }
  assert {
    condition     = alltrue([for rule in flatten(values(azurerm_monitor_alert_prometheus_rule_group.this)[*].rule) : rule.for == null || can(regex("^PT[1-9][0-9]*M$", rule.for))])
    error_message = "`for` is not in whole minutes."
  }
  assert {
    condition     = [for rule in flatten(values(azurerm_monitor_alert_prometheus_rule_group.this)[*].rule) : rule.for if contains(["ShoalRegionUnreachable", "ShoalCertificateNotRenewed"], rule.alert)] == ["PT1M", "PT10M"]
    error_message = "30s is not one minute, or 10m not ten."
  }
}

run "the_probe_needs_no_route" {
  command = plan

  variables {
    config = "tests/own.toml"
  }

  assert {
    condition     = azurerm_cdn_frontdoor_origin_group.this.health_probe[0].path == "/readyz" && local.gateway.listen == "serve = [\"health\"]"
    error_message = "The listeners do not serve what Front Door probes."
  }
}

run "the_chart_gets_the_page_for_the_probe_beside_any_config" {
  command   = plan
  providers = { azurerm = azurerm, kubernetes = kubernetes.first, helm = helm.first }

  module {
    source = "./gateway"
  }

  variables {
    gateway = {
      cluster             = "shoal"
      namespace           = "shoal"
      service_account     = "shoal"
      image               = { repository = "example.azurecr.io/shoal", tag = "0.7.0" }
      identity            = "00000000-0000-0000-0000-000000000000"
      key_vault_id        = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/example/providers/Microsoft.KeyVault/vaults/example-vault"
      certificate         = "gateways"
      secrets             = { "shop.example.com" = "shop" }
      secrets_revision    = 1
      trusted_proxies     = ["192.0.2.0/24"]
      listen              = "serve = [\"health\"]"
      config              = "[defaults]\nlimit = \"1/min per client_ip\"\n"
      endpoint_namespaces = []
      volume_gb           = 8
    }
    region         = "eu"
    add_regions    = ["us"]
    region_secret  = null
    join           = []
    gate           = "10.1.128.10"
    public_ip      = "192.0.2.1"
    resource_group = "shoal-eu"
  }

  assert {
    condition     = yamldecode(helm_release.this.values[0]).settings.listen == var.gateway.listen
    error_message = "The listeners do not serve what Front Door probes."
  }
  assert {
    condition     = yamldecode(helm_release.this.values[0]).persistence == { enabled = true, size = "8Gi" }
    error_message = "The pods do not get their volumes."
  }
}

run "machines_and_addresses_are_in_all_zones_that_a_region_has" {
  command = plan

  variables {
    first = { location = "westeurope", region = "eu", network = "10.1.0.0/16", origin_name = "eu.origin.example.com", zones = [] }
  }

  assert {
    condition     = [for cluster in azurerm_kubernetes_cluster.this : length(cluster.default_node_pool[0].zones)] == [0, 3]
    error_message = "The machines are in other zones."
  }
  assert {
    condition     = [for address in azurerm_public_ip.gateway : length(address.zones)] == [0, 3]
    error_message = "The addresses are in other zones."
  }
}

run "the_firewall_blocks_by_managed_rules" {
  command = plan

  assert {
    condition     = azurerm_cdn_frontdoor_firewall_policy.this.enabled && azurerm_cdn_frontdoor_firewall_policy.this.mode == "Prevention" && azurerm_cdn_frontdoor_firewall_policy.this.managed_rule[*].action == tolist(["Block"])
    error_message = "The firewall blocks nothing."
  }
  assert {
    condition     = azurerm_cdn_frontdoor_firewall_policy.this.sku_name == "Premium_AzureFrontDoor"
    error_message = "Managed rules need the tier Premium."
  }
}

run "the_tier_standard_has_only_the_rule_against_floods" {
  command = plan

  variables {
    firewall = { managed_rules = false, requests_per_minute = 500 }
  }

  assert {
    condition     = azurerm_cdn_frontdoor_profile.this.sku_name == "Standard_AzureFrontDoor" && length(azurerm_cdn_frontdoor_firewall_policy.this.managed_rule) == 0
    error_message = "The tier Standard takes no managed rules."
  }
  assert {
    condition     = azurerm_cdn_frontdoor_firewall_policy.this.custom_rule[0].rate_limit_threshold == 500
    error_message = "The rule has another threshold."
  }
}

run "names_keep_to_the_rules_of_azure" {
  command = plan

  variables {
    name    = "my-shop"
    secrets = { "shop.example.com" = "shop", tls = "other" }
  }

  assert {
    condition     = azurerm_cdn_frontdoor_firewall_policy.this.name == "myshop"
    error_message = "The name of a firewall policy has only letters and digits."
  }
  assert {
    condition     = alltrue([for credential in azurerm_federated_identity_credential.gateway : length(credential.name) >= 3])
    error_message = "The name of a federated credential has at least three characters."
  }
}

run "a_network_within_the_other_is_refused" {
  command = plan

  variables {
    first = { location = "westeurope", region = "eu", network = "10.2.16.0/20", origin_name = "eu.origin.example.com" }
  }

  expect_failures = [azurerm_virtual_network.this]
}

run "a_network_around_that_of_services_is_refused" {
  command = plan

  variables {
    first = { location = "westeurope", region = "eu", network = "172.16.0.0/12", origin_name = "eu.origin.example.com" }
  }

  expect_failures = [azurerm_virtual_network.this]
}

run "names_that_are_too_long_together_are_refused" {
  command = plan

  variables {
    name  = "twenty-letters-in-it"
    first = { location = "westeurope", region = "western-europe", network = "10.1.0.0/16", origin_name = "eu.origin.example.com" }
  }

  expect_failures = [azurerm_kubernetes_cluster.this]
}

run "a_region_of_one_letter_is_refused" {
  command = plan

  variables {
    first = { location = "westeurope", region = "e", network = "10.1.0.0/16", origin_name = "eu.origin.example.com" }
  }

  expect_failures = [var.first]
}

run "a_secret_of_the_gateways_is_not_replaced" {
  command = plan

  variables {
    secrets = { shoal-admin = "admin" }
  }

  expect_failures = [var.secrets]
}

run "there_is_no_service_bus_unless_asked_for" {
  command = plan

  assert {
    condition     = length(azurerm_servicebus_namespace.this) == 0 && local.queues_config == ""
    error_message = "There is a namespace or a queue."
  }
}

run "gateways_send_to_all_queues_and_receive_from_those_that_they_deliver" {
  command = plan

  override_resource {
    target          = azurerm_cdn_frontdoor_profile.this
    override_during = plan
    values = {
      id            = "/subscriptions/00000000-0000-0000-0000-000000000000/resourceGroups/shoal-eu/providers/Microsoft.Cdn/profiles/shoal"
      resource_guid = "00000000-0000-0000-0000-000000000000"
    }
  }

  variables {
    service_bus = {
      namespace = "example"
      queues    = { orders = { deliver = { service = "shop", at_once = 20 } }, audit = { sessions = true } }
    }
  }

  assert {
    condition     = keys(azurerm_role_assignment.queue_sender) == ["audit", "orders"] && keys(azurerm_role_assignment.queue_receiver) == ["orders"]
    error_message = "The gateways have other roles."
  }
  assert {
    condition     = azurerm_servicebus_namespace.this[0].sku == "Standard" && !azurerm_servicebus_namespace.this[0].local_auth_enabled
    error_message = "The namespace has another tier, or takes keys."
  }
  assert {
    condition     = [for queue in azurerm_servicebus_queue.this : [queue.requires_duplicate_detection, queue.requires_session, queue.max_delivery_count]] == [[true, true, 10], [true, false, 2000]]
    error_message = "A queue keeps duplicates, has the wrong sessions, or makes dead letters before the gateways do."
  }
  assert {
    condition     = startswith(local.gateway.config, local.routes_config) && strcontains(local.gateway.config, "\n[queue.orders]\ntype        = \"servicebus\"\nurl         = \"amqps://example.servicebus.windows.net/orders\"\n")
    error_message = "The queue does not follow the routes in the configuration."
  }
  assert {
    condition     = regexall("(?m)^deliver .*", local.gateway.config) == tolist(["deliver     = { at_once = 20, service = \"shop\" }"])
    error_message = "`deliver` is not as it was given."
  }
}

run "the_tier_premium_has_larger_queues" {
  command = plan

  variables {
    service_bus = { namespace = "example", premium_units = 2, queues = { orders = { size_gb = 80 } } }
  }

  assert {
    condition     = azurerm_servicebus_namespace.this[0].sku == "Premium" && azurerm_servicebus_namespace.this[0].capacity == 2 && azurerm_servicebus_queue.this["orders"].max_size_in_megabytes == 81920
    error_message = "The namespace or its queue has another size."
  }
}

run "delivery_from_sessions_is_refused" {
  command = plan

  variables {
    service_bus = { namespace = "example", queues = { orders = { sessions = true, deliver = { service = "shop" } } } }
  }

  expect_failures = [var.service_bus]
}

run "a_queue_too_large_for_its_tier_is_refused" {
  command = plan

  variables {
    service_bus = { namespace = "example", queues = { orders = { size_gb = 80 } } }
  }

  expect_failures = [var.service_bus]
}

run "a_name_that_is_no_key_in_toml_is_refused" {
  command = plan

  variables {
    service_bus = { namespace = "example", queues = { "shop/orders" = {} } }
  }

  expect_failures = [var.service_bus]
}

run "backups_go_to_a_share_that_has_a_copy_in_another_region" {
  command = plan

  variables {
    backup = { storage_account = "examplebackups", passphrase = "backup-passphrase" }
  }

  assert {
    condition     = azurerm_storage_account.backup[0].account_replication_type == "GRS" && length(azurerm_storage_share.backup) == 1
    error_message = "There is no share, or it is lost with its region."
  }
}
