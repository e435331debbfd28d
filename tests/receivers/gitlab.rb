# A receiver with the rules of GitLab's endpoint for registry events: one media type, three actions, the bare secret.
# It prints what it would do. Usage: ruby gitlab.rb PORT
require 'grape'
require 'rack/handler/webrick'

$stdout.sync = true

class Receiver < Grape::API
  content_type :json, 'application/vnd.docker.distribution.events.v1+json'
  format :json
  before { error!('wrong secret', 401) unless headers['Authorization'] == 'a-secret' }
  params do
    requires :events, type: Array do
      requires :action, type: String, values: %w[push delete pull]
      requires(:target, type: Hash) { requires :repository, type: String }
    end
  end
  post do
    params[:events].each do |event|
      puts [event[:action], *%i[repository tag digest].map { |field| event[:target].fetch(field, '-') }].join(' ')
    end
    status 200
    {}
  end
end

Rack::Handler::WEBrick.run(Receiver, Host: '127.0.0.1', Port: Integer(ARGV[0]), AccessLog: [])
